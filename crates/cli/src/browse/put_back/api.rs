//! A minimal Kubernetes API client that gets, creates and patches single objects.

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

/// kubeadm's administrator kubeconfig, used if the user has no kubeconfig.
const KUBEADM: &str = "/etc/kubernetes/admin.conf";

/// Time for which a create is retried while the API server is busy, a new CRD is not served yet, or
/// a new namespace has no service account yet.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
const SETTLES: [&str; 2] = ["namespaces", "customresourcedefinitions"];
const ASKS_AGAIN_AFTER: Duration = Duration::from_millis(200);
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Api {
    client: Client,
    calls: Calls,
    /// URL of the API server.
    pub server: String,
    /// Deadline by which the namespaces and CRDs that this run created should be usable.
    settled: Cell<Instant>,
}

/// The result of writing an object.
pub(super) enum Written {
    /// The write succeeded and returned this object.
    Done(Object),
    /// Another client has modified the object since it was read.
    Changed,
    /// The API server rejected the object with this message.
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

    /// Fetches an object. Returns `None` if the object or its resource type does not exist.
    pub(super) fn get(&self, key: &ObjectKey, version: &str) -> Result<Option<Object>, Failure> {
        let request = request(Method::GET, &path(key, version, Some(&key.name)), None)?;
        match self.ask(request) {
            Ok(object) => Ok(Some(object)),
            Err(Refusal::Status(404, _)) => Ok(None),
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    /// Creates an object, which must not exist yet.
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

    /// Updates an object with a JSON merge patch that includes the expected resource version.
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
            // The object was deleted after it was read.
            Err(Refusal::Status(404, message)) => Ok(Written::Refused(message)),
            Err(Refusal::Status(400 | 403 | 405 | 413 | 422, message)) => {
                Ok(Written::Refused(message))
            }
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    fn ask(&self, request: Request<Vec<u8>>) -> Result<Object, Refusal> {
        let answer = self.calls.wait(async {
            // The outer error is an interrupt from the user.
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

/// The reason why an API request failed.
enum Refusal {
    /// The server responded with this HTTP status and message.
    Status(u16, String),
    /// The request failed without a response from the server.
    Silent(String),
    Failed(Failure),
}

impl Refusal {
    /// Whether the error may be temporary, because a namespace or CRD was only just created.
    fn may_settle(&self) -> bool {
        match self {
            // The CRD is not served yet. For a missing object, the message would contain its name.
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

/// Describes a kubeconfig error without quoting the file, which may contain a token.
fn without_text(error: &KubeconfigError) -> String {
    match error {
        KubeconfigError::Parse(_) => {
            "the kubeconfig is not valid YAML, or has an unexpected structure".to_owned()
        }
        error => error.to_string(),
    }
}

/// Describes a client error without quoting a credential plugin's output, which may contain a
/// token.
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
            // Inside a pod, fall back to its service account.
            Err(error) if !has_own => Config::incluster().map_err(|_| error)?,
            found => found?,
        },
    })
}

/// Returns the API path of an object, or of its collection if `name` is `None`.
fn path(key: &ObjectKey, version: &str, name: Option<&str>) -> String {
    let mut path =
        if version.contains('/') { format!("/apis/{version}") } else { format!("/api/{version}") };
    if let Some(namespace) = &key.namespace {
        path += &format!("/namespaces/{}", segment(namespace));
    }
    path += &format!("/{}", segment(&key.resource));
    name.map_or(path.clone(), |name| format!("{path}/{}", segment(name)))
}

/// Percent-encodes a path segment. Role names can contain almost any character.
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
