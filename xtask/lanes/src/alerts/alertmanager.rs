//! Runs the agent against a real Alertmanager, and follows one alert from its start to its end.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use tempfile::TempDir;
use xtask::background::Background;
use xtask::etcd::{self, Site};
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

const ETCD: Version = Version::V3_6;

/// Timeout for a notification that is due at once. It is shorter than the resend interval.
const AT_ONCE: Duration = Duration::from_secs(45);
/// Timeout for the resend, which is due within a minute.
const RESEND: Duration = Duration::from_secs(90);

/// Debian's build reads its templates from /usr/share, and installing the package would start a
/// server. The unpacked directory is therefore mounted there, in a private mount namespace.
const WITH_TEMPLATES: &str = r#"mount --bind "$0/usr/share" /usr/share &&
exec "$0/usr/bin/prometheus-alertmanager" "$@""#;

pub fn run() -> Result<()> {
    tools::folder(ETCD.tool_name())?;
    let cluster = Cluster::start(ETCD, Members(1));
    let [alertmanager_site] = Site::find(["alertmanager"])?;
    let lane = Lane {
        rekindle: checkout::build_workspace("rekindle")?,
        alertmanager: tools::folder("alertmanager")?,
        address: alertmanager_site.endpoint(),
        redirect: start_redirect(alertmanager_site.endpoint())?,
        endpoint: cluster.member(0).client_address(),
        folder: tempfile::tempdir()?,
        interrupt: Interrupt::listen()?,
    };
    let mut init = lane.rekindle();
    init.args(["archive", "init"]).arg(lane.path("archive"));
    checkout::run_quietly(init.args(["--generate-keys", "key-1", "--generate-keys", "key-2"]))?;
    lane.follow_alert().with_context(|| {
        format!("agent log:\n{}", fs::read_to_string(lane.path("agent.log")).unwrap_or_default())
    })
}

struct Lane {
    rekindle: PathBuf,
    /// The unpacked Debian package.
    alertmanager: PathBuf,
    /// Address of Alertmanager.
    address: String,
    /// Address of the server that redirects to Alertmanager.
    redirect: String,
    /// Address of etcd.
    endpoint: String,
    folder: TempDir,
    interrupt: Interrupt,
}

impl Lane {
    /// A certificate alert is critical in the last quarter of `certExpiryWarning`, so that setting
    /// controls its severity.
    fn follow_alert(&self) -> Result<()> {
        let alertmanager = self.start_alertmanager()?;
        self.issue_certificate("1")?;
        self.configure("48h")?;
        let agent = self.start_agent()?;
        self.expect("an alert arrives through a 301 redirect", &["warning"], AT_ONCE)?;

        for (period, what, severity) in [
            ("240h", "an escalation ends the warning", "critical"),
            ("48h", "a de-escalation ends the critical alert", "warning"),
        ] {
            self.configure(period)?;
            agent.signal("-HUP")?;
            self.expect(what, &[severity], AT_ONCE)?;
        }

        drop(alertmanager);
        let _alertmanager = self.start_alertmanager()?;
        self.expect("a restarted Alertmanager gets the alert again", &["warning"], RESEND)?;

        agent.stop()?;
        self.issue_certificate("365")?;
        let agent = self.start_agent()?;
        self.expect("an alert that ended while the agent was stopped is resolved", &[], AT_ONCE)?;
        agent.stop().map(drop)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn rekindle(&self) -> Command {
        let mut command = etcd::command(&[&self.rekindle]);
        command.current_dir(self.folder.path()).env("NO_PROXY", "127.0.0.1");
        command
    }

    fn issue_certificate(&self, days: &str) -> Result<()> {
        fs::create_dir_all(self.path("pki"))?;
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]);
        openssl.args([
            "-nodes",
            "-subj",
            "/CN=test",
            "-keyout",
            "test.key",
            "-out",
            "pki/test.crt",
        ]);
        checkout::run_quietly(openssl.args(["-days", days]).current_dir(self.folder.path()))?;
        Ok(())
    }

    fn configure(&self, expiry_warning: &str) -> Result<()> {
        let (Self { redirect, endpoint, .. }, folder) = (self, self.folder.path().display());
        let yaml = format!(
            "stateDir: {folder}/state
listen: off
alerts: {{certExpiryWarning: {expiry_warning}}}
webhooks: [{{url: 'http://{redirect}/', format: alertmanager}}]
clusters:
- name: prod
  endpoints: ['http://{endpoint}']
  archives: [{{url: {folder}/archive, hostFiles: {{paths: [{folder}/pki], schedule: '@every 5s'}}}}]
"
        );
        Ok(fs::write(self.path("config.yaml"), yaml)?)
    }

    fn start_agent(&self) -> Result<Background> {
        let mut command = self.rekindle();
        command.args(["agent", "--config", "config.yaml"]);
        let mut agent = Background::start(command, &self.path("agent.log"))?;
        agent.wait_for("agent started", &self.interrupt)?;
        Ok(agent)
    }

    fn start_alertmanager(&self) -> Result<Background> {
        fs::write(
            self.path("alertmanager.yaml"),
            "route: {receiver: r}\nreceivers: [{name: r}]\n",
        )?;
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", WITH_TEMPLATES]);
        command.arg(&self.alertmanager).current_dir(self.folder.path());
        command.args(["--config.file=alertmanager.yaml", "--storage.path=alertmanager"]);
        command.args(["--cluster.listen-address=", "--web.listen-address", &self.address]);
        let mut alertmanager = Background::start(command, &self.path("alertmanager.log"))?;
        alertmanager.wait_for("Listening on", &self.interrupt)?;
        Ok(alertmanager)
    }

    /// Waits until the certificate alert is active in Alertmanager with exactly these severities.
    fn expect(&self, what: &str, severities: &[&str], within: Duration) -> Result<()> {
        self.interrupt.until(what, within, || {
            let mut active = Vec::new();
            for severity in ["warning", "critical"] {
                let filter = "filter=alertname%3DRekindleCertificateExpires&filter=severity%3D";
                let answer =
                    etcd::get(&self.address, &format!("/api/v2/alerts?{filter}{severity}"))?;
                ensure!(answer.starts_with("HTTP/1.1 200 "), "Alertmanager responded:\n{answer}");
                active.extend(answer.contains("\"labels\"").then_some(severity));
            }
            Ok((active == severities).then_some(()))
        })?;
        println!("ok: {what}");
        Ok(())
    }
}

/// Starts a server that redirects every request to Alertmanager, and returns its address.
fn start_redirect(alertmanager: String) -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The agent retries a request that fails.
            let _ = redirect(&stream, &alertmanager);
        }
    });
    Ok(address)
}

fn redirect(mut stream: &TcpStream, to: &str) -> io::Result<()> {
    let mut request = BufReader::new(stream);
    request.read_line(&mut String::new())?;
    let location = format!("Location: http://{to}/api/v2/alerts");
    write!(stream, "HTTP/1.1 301 Moved Permanently\r\n{location}\r\nContent-Length: 0\r\n\r\n")?;
    // Closing a connection with unread data would reset it.
    io::copy(&mut request, &mut io::sink()).map(drop)
}
