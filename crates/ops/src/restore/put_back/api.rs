//! A minimal Kubernetes API client that gets, creates and patches single objects.

use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use http::{Method, Request};
use kube::client::AuthError;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config, Error};
use rekindle_browse::{FIELD_MANAGER, printable_text};
use rekindle_k8s::{Object, ObjectKey};
use rekindle_os::text::error_chain;
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// kubeadm's administrator kubeconfig, used if the user has no kubeconfig.
const KUBEADM_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";

/// Time for which a create is retried while the API server is busy, a new CRD is not served yet, or
/// a new namespace has no service account yet.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLING_RESOURCES: [&str; 2] = ["namespaces", "customresourcedefinitions"];
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct KubeClient {
    client: Client,
    calls: CallRunner,
    /// URL of the API server.
    pub server: String,
    /// Deadline by which the namespaces and CRDs that this run created should be usable.
    settle_deadline: Cell<Instant>,
}

/// The result of writing an object.
pub(crate) enum WriteOutcome {
    /// The write succeeded and returned this object.
    Done(Object),
    /// Another client has modified the object since it was read.
    Conflict,
    /// The API server rejected the object with this message.
    Rejected(String),
}

impl KubeClient {
    pub(crate) fn connect(
        context: &Context,
        kubeconfig: Option<&Path>,
        kube_context: Option<&str>,
    ) -> Result<Self, Failure> {
        let calls = context.calls()?;
        let unusable = |error: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot configure the Kubernetes API client: {error}"))
                .remedy("pass a valid kubeconfig with --kubeconfig FILE")
        };
        let (server, client) = calls.wait(async {
            let config = load_config(kubeconfig, kube_context).await;
            let mut config =
                config.map_err(|error| unusable(&describe_kubeconfig_error(&error)))?;
            config.read_timeout = Some(REQUEST_TIMEOUT);
            let server = config.cluster_url.to_string();
            let client = crate::access::kubernetes::client(config)
                .map_err(|error| unusable(&describe_client_error(&error)))?;
            Ok::<_, Failure>((server, client))
        })?;
        Ok(Self { client, calls, server, settle_deadline: Cell::new(Instant::now()) })
    }

    /// Fetches an object. Returns `None` if the object or its resource type does not exist.
    pub(crate) fn get(&self, key: &ObjectKey, version: &str) -> Result<Option<Object>, Failure> {
        let request = build_request(Method::GET, &api_path(key, version, Some(&key.name)), None)?;
        match self.send(request) {
            Ok(object) => Ok(Some(object)),
            Err(RequestError::Status(404, _)) => Ok(None),
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    /// Fetches the objects that have the resource and the namespace of `key`.
    pub(super) fn list(&self, key: &ObjectKey, version: &str) -> Result<Vec<Value>, Failure> {
        match self.send(build_request(Method::GET, &api_path(key, version, None), None)?) {
            Ok(list) => Ok(list.value["items"].as_array().cloned().unwrap_or_default()),
            Err(RequestError::Status(404, _)) => Ok(Vec::new()),
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    /// Tries a patch without storing it. Returns the API server's message if the result is invalid. Other
    /// errors may end with an earlier write of the plan.
    pub(super) fn validate(
        &self,
        key: &ObjectKey,
        version: &str,
        patch: &Value,
    ) -> Result<Option<String>, Failure> {
        let path = api_path(key, version, Some(&key.name)) + "?dryRun=All";
        match self.send(build_request(Method::PATCH, &path, Some(patch))?) {
            Err(RequestError::Status(422, message)) => Ok(Some(message)),
            Ok(_) | Err(RequestError::Status(..)) => Ok(None),
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    /// Creates an object, which must not exist yet.
    pub(crate) fn create(
        &self,
        key: &ObjectKey,
        version: &str,
        object: &Value,
    ) -> Result<WriteOutcome, Failure> {
        let path = api_path(key, version, None);
        let began = Instant::now();
        loop {
            let response = self.send(build_request(Method::POST, &path, Some(object))?);
            let until = match &response {
                Err(RequestError::Status(429, _)) => began + SETTLE_TIMEOUT,
                Err(refusal) if refusal.is_transient() => self.settle_deadline.get(),
                _ => began,
            };
            if Instant::now() >= until {
                if response.is_ok() && SETTLING_RESOURCES.contains(&key.resource.as_str()) {
                    self.settle_deadline.set(Instant::now() + SETTLE_TIMEOUT);
                }
                return self.write_outcome(response);
            }
            self.calls.sleep(RETRY_INTERVAL)?;
        }
    }

    /// Updates an object with a JSON merge patch that includes the expected resource version.
    pub(crate) fn patch(
        &self,
        key: &ObjectKey,
        version: &str,
        patch: &Value,
    ) -> Result<WriteOutcome, Failure> {
        let request =
            build_request(Method::PATCH, &api_path(key, version, Some(&key.name)), Some(patch))?;
        let response = self.send(request);
        self.write_outcome(response)
    }

    fn write_outcome(
        &self,
        response: Result<Object, RequestError>,
    ) -> Result<WriteOutcome, Failure> {
        match response {
            Ok(object) => Ok(WriteOutcome::Done(object)),
            Err(RequestError::Status(409, _)) => Ok(WriteOutcome::Conflict),
            // The object was deleted after it was read.
            Err(RequestError::Status(404, message)) => Ok(WriteOutcome::Rejected(message)),
            Err(RequestError::Status(400 | 403 | 405 | 413 | 422, message)) => {
                Ok(WriteOutcome::Rejected(message))
            }
            Err(refusal) => Err(refusal.into_failure(&self.server)),
        }
    }

    fn send(&self, request: Request<Vec<u8>>) -> Result<Object, RequestError> {
        let response = self.calls.wait(async {
            // The outer error is an interrupt from the user.
            Ok::<_, Failure>(self.client.request::<Value>(request).await)
        });
        match response {
            Err(failure) => Err(RequestError::Failed(failure)),
            Ok(Err(Error::Api(status))) => {
                Err(RequestError::Status(status.code, printable_text(status.message.as_bytes())))
            }
            Ok(Err(error)) => Err(RequestError::NoResponse(describe_client_error(&error))),
            Ok(Ok(value)) => {
                let text = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
                let (api_version, kind) = (text("apiVersion"), text("kind"));
                Ok(Object { api_version, kind, value, is_whole: true })
            }
        }
    }
}

/// The reason why an API request failed.
enum RequestError {
    /// The server responded with this HTTP status and message.
    Status(u16, String),
    /// The request failed without a response from the server.
    NoResponse(String),
    Failed(Failure),
}

impl RequestError {
    /// Whether the error may be temporary, because a namespace or CRD was only just created.
    fn is_transient(&self) -> bool {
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
            Self::NoResponse(error) => Failure::new(
                Code::Transient,
                format!("cannot reach the Kubernetes API server {server}: {error}"),
            ),
        }
    }
}

/// Describes a kubeconfig error without quoting the file, which may contain a token.
fn describe_kubeconfig_error(error: &KubeconfigError) -> String {
    match error {
        KubeconfigError::Parse(_) => {
            "the kubeconfig is not valid YAML, or has an unexpected structure".to_owned()
        }
        error => error.to_string(),
    }
}

/// Describes a client error without quoting a credential plugin's output, which may contain a
/// token.
fn describe_client_error(error: &Error) -> String {
    match error {
        Error::Auth(AuthError::AuthExecParse(_) | AuthError::AuthExecRun { .. }) => {
            "the kubeconfig's credential plugin returned no credentials; run the plugin manually \
             to see why"
                .to_owned()
        }
        error => with_causes(error),
    }
}

/// Joins the messages of an error and its causes, without those that an outer message repeats.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = error_chain(error).skip(1).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

async fn load_config(
    kubeconfig: Option<&Path>,
    kube_context: Option<&str>,
) -> Result<Config, KubeconfigError> {
    let options = KubeConfigOptions {
        context: kube_context.map(str::to_owned),
        ..KubeConfigOptions::default()
    };
    let has_own = std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty())
        || std::env::home_dir().is_some_and(|home| home.join(".kube/config").exists());
    let kubeadm = PathBuf::from(KUBEADM_KUBECONFIG);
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
fn api_path(key: &ObjectKey, version: &str, name: Option<&str>) -> String {
    let mut path =
        if version.contains('/') { format!("/apis/{version}") } else { format!("/api/{version}") };
    if let Some(namespace) = &key.namespace {
        path += &format!("/namespaces/{}", encode_segment(namespace));
    }
    path += &format!("/{}", encode_segment(&key.resource));
    name.map_or(path.clone(), |name| format!("{path}/{}", encode_segment(name)))
}

/// Percent-encodes a path segment. Role names can contain almost any character.
fn encode_segment(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte);
    let letter = |byte: u8| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(letter).collect()
}

fn build_request(
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Request<Vec<u8>>, Failure> {
    let kind =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let query = if method == Method::GET || path.contains('?') {
        String::new()
    } else {
        format!("?fieldManager={FIELD_MANAGER}")
    };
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
    fn builds_object_paths() {
        let check = |key: &str, version, name, want: &str| {
            let key = ObjectKey::parse(key.as_bytes(), "/registry").unwrap();
            assert_eq!(api_path(&key, version, name), want);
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
