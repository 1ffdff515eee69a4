//! The Kubernetes API, as far as single objects need it.

use crate::failure::{Code, Failure};
use crate::terminal::{Calls, stop_flag};
use http::{Method, Request};
use kube::client::AuthError;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config, Error};
use rekindle_browse::{MANAGER, printable_text};
use rekindle_k8s::{Object, ObjectKey};
use serde_json::Value;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Where kubeadm leaves an administrator's, for whoever has none of his own.
const KUBEADM: &str = "/etc/kubernetes/admin.conf";

/// How long an API server may take to serve a definition, and a namespace to get its first account, after these were
/// made; and to take a request when it is busy.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
const SETTLES: [&str; 2] = ["namespaces", "customresourcedefinitions"];
const ASKS_AGAIN_AFTER: Duration = Duration::from_millis(200);
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Api {
    client: Client,
    calls: Calls,
    /// Its URL.
    pub server: String,
    /// What we have made ourselves has settled by then.
    settled: Cell<Instant>,
}

/// What came of writing an object.
pub(super) enum Written {
    /// It is there now.
    Done(Object),
    /// Somebody else has written it since it was read.
    Changed,
    /// The API server does not take it, and says why.
    Refused(String),
}

impl Api {
    pub(super) fn connect(
        kubeconfig: Option<&Path>,
        context: Option<&str>,
    ) -> Result<Self, Failure> {
        let calls = Calls::new(stop_flag()?)?;
        let unusable = |error: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot configure the Kubernetes API client: {error}"))
                .remedy("pass a valid kubeconfig with --kubeconfig FILE")
        };
        let (server, client) = calls.wait(async {
            let config = config(kubeconfig, context).await;
            let mut config = config.map_err(|error| unusable(&without_text(&error)))?;
            config.read_timeout = Some(ANSWERS_WITHIN);
            let server = config.cluster_url.to_string();
            let client = Client::try_from(config).map_err(|error| unusable(&of_client(&error)))?;
            Ok::<_, Failure>((server, client))
        })?;
        Ok(Self { client, calls, server, settled: Cell::new(Instant::now()) })
    }

    /// An object as it is; none where it isn't, or where nothing of its kind can be.
    pub(super) fn get(&self, key: &ObjectKey, version: &str) -> Result<Option<Object>, Failure> {
        let request = request(Method::GET, &path(key, version, Some(&key.name)), None)?;
        match self.ask(request) {
            Ok(object) => Ok(Some(object)),
            Err(Refusal::Status(404, _)) => Ok(None),
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    /// Makes an object that must not be there.
    pub(super) fn make(
        &self,
        key: &ObjectKey,
        version: &str,
        object: &Value,
    ) -> Result<Written, Failure> {
        let path = path(key, version, None);
        let began = Instant::now();
        loop {
            let answer = self.ask(request(Method::POST, &path, Some(object))?);
            let until = match &answer {
                Err(Refusal::Status(429, _)) => began + SETTLES_WITHIN,
                Err(refusal) if refusal.may_settle() => self.settled.get(),
                _ => began,
            };
            if Instant::now() >= until {
                if answer.is_ok() && SETTLES.contains(&key.resource.as_str()) {
                    self.settled.set(Instant::now() + SETTLES_WITHIN);
                }
                return self.written(answer);
            }
            self.calls.wait(async {
                tokio::time::sleep(ASKS_AGAIN_AFTER).await;
                Ok::<_, Failure>(())
            })?;
        }
    }

    /// Changes an object by a JSON merge patch, which names the version that it is for.
    pub(super) fn change(
        &self,
        key: &ObjectKey,
        version: &str,
        patch: &Value,
    ) -> Result<Written, Failure> {
        let request = request(Method::PATCH, &path(key, version, Some(&key.name)), Some(patch))?;
        let answer = self.ask(request);
        self.written(answer)
    }

    fn written(&self, answer: Result<Object, Refusal>) -> Result<Written, Failure> {
        match answer {
            Ok(object) => Ok(Written::Done(object)),
            Err(Refusal::Status(409, _)) => Ok(Written::Changed),
            // Gone since it was read.
            Err(Refusal::Status(404, message)) => Ok(Written::Refused(message)),
            Err(Refusal::Status(400 | 403 | 405 | 413 | 422, message)) => {
                Ok(Written::Refused(message))
            }
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    fn ask(&self, request: Request<Vec<u8>>) -> Result<Object, Refusal> {
        let answer = self.calls.wait(async {
            // The outer error is the user's, who does not want to wait.
            Ok::<_, Failure>(self.client.request::<Value>(request).await)
        });
        match answer {
            Err(failure) => Err(Refusal::Failed(failure)),
            Ok(Err(Error::Api(status))) => {
                Err(Refusal::Status(status.code, printable_text(status.message.as_bytes())))
            }
            Ok(Err(error)) => Err(Refusal::Silent(of_client(&error))),
            Ok(Ok(value)) => {
                let text = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
                let (api_version, kind) = (text("apiVersion"), text("kind"));
                Ok(Object { api_version, kind, value, is_whole: true })
            }
        }
    }
}

/// Why an API server did not do what it was asked for.
enum Refusal {
    /// It says so: an HTTP status and a message.
    Status(u16, String),
    /// It did not answer.
    Silent(String),
    Failed(Failure),
}

impl Refusal {
    /// Whether it comes of what was made a moment ago.
    fn may_settle(&self) -> bool {
        match self {
            // The definition is not served yet: an object that is missing has a name in the message.
            Self::Status(404, message) => {
                message.contains("could not find the requested resource")
                    || message.contains("page not found")
            }
            Self::Status(403, message) => message.contains("error looking up service account"),
            _ => false,
        }
    }

    fn into_failure(self, server: &str) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            Self::Status(401 | 403, message) => {
                Failure::new(Code::Failed, format!("{server}: {message}"))
                    .remedy("pass an administrator's kubeconfig with --kubeconfig FILE")
            }
            Self::Status(code, message) => {
                let transient = code == 429 || code >= 500;
                Failure::new(
                    if transient { Code::Transient } else { Code::Failed },
                    format!("{server}: {message}"),
                )
            }
            Self::Silent(error) => Failure::new(
                Code::Transient,
                format!("cannot reach the Kubernetes API server {server}: {error}"),
            ),
        }
    }
}

/// What is wrong with a kubeconfig, without any of its text: a token may stand there.
fn without_text(error: &KubeconfigError) -> String {
    match error {
        KubeconfigError::Parse(_) => {
            "the kubeconfig is not valid YAML, or has an unexpected structure".to_owned()
        }
        error => error.to_string(),
    }
}

/// The same of a client, which may have asked a program for a token.
fn of_client(error: &Error) -> String {
    match error {
        Error::Auth(AuthError::AuthExecParse(_) | AuthError::AuthExecRun { .. }) => {
            "the kubeconfig's credential plugin returned no credentials; run the plugin manually \
             to see why"
                .to_owned()
        }
        error => with_causes(error),
    }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

async fn config(
    kubeconfig: Option<&Path>,
    context: Option<&str>,
) -> Result<Config, KubeconfigError> {
    let options =
        KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let has_own = std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty())
        || std::env::home_dir().is_some_and(|home| home.join(".kube/config").exists());
    let kubeadm = PathBuf::from(KUBEADM);
    let named = kubeconfig
        .map(Path::to_path_buf)
        .or_else(|| (!has_own && kubeadm.exists()).then_some(kubeadm));
    Ok(match named {
        Some(path) => {
            Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?
        }
        None => match Config::from_kubeconfig(&options).await {
            // Within a pod the cluster gives one.
            Err(error) if !has_own => Config::incluster().map_err(|_| error)?,
            found => found?,
        },
    })
}

/// Where the API has an object; without a name, where it is made.
fn path(key: &ObjectKey, version: &str, name: Option<&str>) -> String {
    let mut path =
        if version.contains('/') { format!("/apis/{version}") } else { format!("/api/{version}") };
    if let Some(namespace) = &key.namespace {
        path += &format!("/namespaces/{}", segment(namespace));
    }
    path += &format!("/{}", segment(&key.resource));
    name.map_or(path.clone(), |name| format!("{path}/{}", segment(name)))
}

/// A name in a path. Roles may be called almost anything.
fn segment(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte);
    let letter = |byte: u8| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(letter).collect()
}

fn request(method: Method, path: &str, body: Option<&Value>) -> Result<Request<Vec<u8>>, Failure> {
    let kind =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let query =
        if method == Method::GET { String::new() } else { format!("?fieldManager={MANAGER}") };
    let request = Request::builder()
        .method(method)
        .uri(format!("{path}{query}"))
        .header("Content-Type", kind);
    let body = body.map(Value::to_string).unwrap_or_default().into_bytes();
    request.body(body).map_err(|error| Failure::new(Code::BadData, format!("{path}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_objects() {
        let check = |key: &str, version, name, want: &str| {
            let key = ObjectKey::parse(key.as_bytes(), "/registry").unwrap();
            assert_eq!(path(&key, version, name), want);
        };
        check("/registry/pods/shop/web", "v1", Some("web"), "/api/v1/namespaces/shop/pods/web");
        check(
            "/registry/deployments/shop/web",
            "apps/v1",
            None,
            "/apis/apps/v1/namespaces/shop/deployments",
        );
        check("/registry/minions/one", "v1", Some("one"), "/api/v1/nodes/one");
        check(
            "/registry/clusterroles/x",
            "rbac.authorization.k8s.io/v1",
            Some("system:who may? 100%"),
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:who%20may%3F%20100%25",
        );
    }
}
