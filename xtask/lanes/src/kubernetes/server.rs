//! A real API server with its own etcd and no nodes. It stores any valid object.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use tempfile::TempDir;
use xtask::etcd::{self, Site};
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

const ETCD: Version = Version::V3_6;
const START_WITHIN: Duration = Duration::from_secs(300);

const OBJECTS: &str = include_str!("objects/all.yaml");
const CUSTOM: &str = include_str!("objects/custom.yaml");

/// Objects specific to one minor version.
const OF_MINORS: [(&str, &str); 2] = [
    ("kubernetes-1.34", include_str!("objects/1.34.yaml")),
    ("kubernetes-1.37", include_str!("objects/1.37.yaml")),
];

/// Generates the keys and certificates that replace the upper-case placeholders in the objects.
const MAKE_KEYS: &str = r#"
openssl genrsa -out sa.key 2048
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key -days 3650 -subj /CN=shop \
  -addext basicConstraints=critical,CA:TRUE -out ca.crt
openssl req -new -key ca.key -subj /CN=robot -out request.csr
openssl pkey -in ca.key -pubout -outform DER -out public.der
printf pod-1 | openssl dgst -sha256 -sign ca.key -out proof
"#;

/// An etcd key with its value and modification revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub mod_revision: i64,
}

/// An API server and its etcd. Dropping it stops both.
pub struct ApiServer {
    /// Manifests of the objects that `fill` creates.
    objects: String,
    /// Directory with the Kubernetes binaries, such as `kube-apiserver` and `kubectl`.
    programs: PathBuf,
    etcdctl: PathBuf,
    /// The flags of `kube-apiserver`.
    arguments: Vec<String>,
    // These fields are declared in drop order.
    others: Vec<Process>,
    cluster: Cluster,
    folder: TempDir,
}

/// A child process that is killed on drop.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl ApiServer {
    /// Starts an API server of the given version, such as `kubernetes-1.34`. `encryption` is the text of an
    /// EncryptionConfiguration.
    pub fn start(
        kubernetes: &str,
        encryption: Option<&str>,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let of_minor = OF_MINORS.iter().find(|(minor, _)| *minor == kubernetes);
        let (_, of_minor) =
            of_minor.with_context(|| format!("no objects are known for {kubernetes}"))?;
        let objects = format!("{OBJECTS}---\n{of_minor}");
        let programs = tools::folder(kubernetes)?;
        let etcdctl = tools::folder(ETCD.tool_name())?.join("etcdctl");
        let folder = tempfile::Builder::new().prefix("rekindle-kubernetes-").tempdir()?;
        let path = folder.path();
        checkout::run_quietly(Command::new("sh").args(["-ec", MAKE_KEYS]).current_dir(path))?;
        let cluster = Cluster::start(ETCD, Members(1));
        let [api] = Site::find(["api"])?;
        let (arguments, others) = Default::default();
        let mut server = Self { objects, programs, etcdctl, arguments, others, cluster, folder };
        server.start_api(&api, encryption)?;
        server.wait_until_ready(&api, interrupt)?;
        Ok(server)
    }

    /// Returns the path of a file in the server's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the endpoint of the server's etcd.
    pub fn endpoint(&self) -> String {
        self.cluster.member(0).client_address()
    }

    fn start_api(&mut self, api: &Site, encryption: Option<&str>) -> Result<()> {
        let port = port_of(api);
        fs::write(self.path("tokens.csv"), "secret,admin,1,system:masters\n")?;
        let file = |name: &str| self.path(name).display().to_string();
        let mut arguments = vec![
            format!("--etcd-servers=http://{}", self.endpoint()),
            format!("--secure-port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            // Endpoints cannot use a loopback address. Nothing connects to this one.
            "--advertise-address=192.0.2.10".to_owned(),
            format!("--cert-dir={}", file("certs")),
            format!("--token-auth-file={}", file("tokens.csv")),
            "--authorization-mode=RBAC".to_owned(),
            "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112".to_owned(),
            "--service-account-issuer=https://shop.example".to_owned(),
            format!("--service-account-key-file={}", file("sa.key")),
            format!("--service-account-signing-key-file={}", file("sa.key")),
            // These plugins require accounts and classes that nothing creates here.
            "--disable-admission-plugins=ServiceAccount,DefaultStorageClass,Priority,RuntimeClass"
                .to_owned(),
            "--runtime-config=api/all=true".to_owned(),
            "--feature-gates=AllAlpha=true,AllBeta=true".to_owned(),
            // This feature requires certificates for peer API servers.
            "--feature-gates=UnknownVersionInteroperabilityProxy=false".to_owned(),
            // This feature blocks writes until all storage versions are recorded.
            "--feature-gates=StorageVersionAPI=false".to_owned(),
            // This feature deletes LeaseCandidates that are not renewed.
            "--feature-gates=CoordinatedLeaderElection=false".to_owned(),
            // The decoder recognises CBOR but does not decode it.
            "--feature-gates=CBORServingAndStorage=false".to_owned(),
        ];
        if let Some(encryption) = encryption {
            fs::write(self.path("encryption.yaml"), encryption)?;
            arguments.push(format!("--encryption-provider-config={}", file("encryption.yaml")));
        }
        let ca = file("certs/apiserver.crt");
        self.start_program("kube-apiserver", &arguments)?;
        self.arguments = arguments;
        let kubeconfig = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: shop\n\
             clusters: [{{name: shop, cluster: {{server: 'https://127.0.0.1:{port}', certificate-authority: {ca}}}}}]\n\
             users: [{{name: admin, user: {{token: secret}}}}]\n\
             contexts: [{{name: shop, context: {{cluster: shop, user: admin}}}}]\n"
        );
        Ok(fs::write(self.path("kubeconfig"), kubeconfig)?)
    }

    /// Starts another API server on the same etcd. kubectl keeps using the first one.
    pub fn start_second_api(&mut self, interrupt: &Interrupt) -> Result<()> {
        let [api] = Site::find(["second"])?;
        let mut arguments = self.arguments.clone();
        arguments.push(format!("--secure-port={}", port_of(&api)));
        self.start_program("kube-apiserver", &arguments)?;
        self.wait_until_ready(&api, interrupt)
    }

    /// Starts another Kubernetes binary of the same version. Its output goes to `NAME.log`.
    pub fn start_program(&mut self, name: &str, arguments: &[String]) -> Result<()> {
        self.start_program_as(name, name, arguments)
    }

    /// Like [`Self::start_program`], but the program calls itself `alias`.
    pub fn start_program_as(
        &mut self,
        alias: &str,
        name: &str,
        arguments: &[String],
    ) -> Result<()> {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("{name}.log")))?;
        let mut command = Command::new(self.programs.join(name));
        command
            .arg0(alias)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command.spawn().with_context(|| checkout::missing(&command))?;
        self.others.insert(0, Process(child));
        Ok(())
    }

    fn wait_until_ready(&mut self, api: &Site, interrupt: &Interrupt) -> Result<()> {
        let server = format!("--server=https://127.0.0.1:{}", port_of(api));
        interrupt.until("the API server is ready", START_WITHIN, || {
            for Process(child) in &mut self.others {
                let ended = child.try_wait()?;
                ensure!(
                    ended.is_none(),
                    "the API server exited:\n{}",
                    last_lines(&self.folder.path().join("kube-apiserver.log"))
                );
            }
            Ok(self.kubectl(&[&server, "get", "--raw", "/readyz"]).ok())
        })?;
        Ok(())
    }

    /// Runs kubectl and returns its stdout. Fails if kubectl fails.
    pub fn kubectl(&self, words: &[&str]) -> Result<String> {
        let mut kubectl = Command::new(self.programs.join("kubectl"));
        kubectl
            .args(words)
            .env("KUBECONFIG", self.path("kubeconfig"))
            .env("HOME", self.folder.path());
        kubectl.stdin(Stdio::null());
        Ok(String::from_utf8(checkout::run_quietly(&mut kubectl)?.stdout)?)
    }

    /// Creates an object of every resource.
    pub fn fill(&self) -> Result<()> {
        let certificate = fs::read_to_string(self.path("ca.crt"))?;
        let mut objects = self
            .objects
            .replace(": CERTIFICATE", &format!(": {}", serde_json::to_string(&certificate)?));
        let made = [("REQUEST", "request.csr"), ("PUBLIC-KEY", "public.der"), ("PROOF", "proof")];
        for (name, file) in made {
            let bytes = BASE64_STANDARD.encode(fs::read(self.path(file))?);
            objects = objects.replace(&format!(": {name}"), &format!(": {bytes}"));
        }
        self.create("objects.yaml", &objects)?;
        self.kubectl(&[
            "wait",
            "--for=condition=Established",
            "customresourcedefinitions",
            "--all",
        ])?;
        self.create("custom.yaml", CUSTOM)
    }

    fn create(&self, name: &str, objects: &str) -> Result<()> {
        let path = self.path(name);
        fs::write(&path, objects)?;
        self.kubectl(&["create", "-f", &path.display().to_string()])?;
        Ok(())
    }

    /// Returns all etcd records with a prefix, sorted by key.
    pub fn records(&self, prefix: &str) -> Result<Vec<Record>> {
        let mut command = etcd::command(&[&self.etcdctl]);
        command.args(["--endpoints", &self.endpoint(), "get", "--prefix", prefix, "-w", "json"]);
        let answer: Value = serde_json::from_slice(&checkout::run_quietly(&mut command)?.stdout)?;
        let bytes = |value: &Value| BASE64_STANDARD.decode(value.as_str().unwrap_or_default());
        let records = answer["kvs"].as_array().into_iter().flatten().map(|kv| {
            let mod_revision =
                kv["mod_revision"].as_i64().context("a record without a revision")?;
            Ok(Record { key: bytes(&kv["key"])?, value: bytes(&kv["value"])?, mod_revision })
        });
        records.collect()
    }
}

fn port_of(api: &Site) -> String {
    api.endpoint().rsplit_once(':').map(|(_, port)| port.to_owned()).unwrap_or_default()
}

fn last_lines(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}
