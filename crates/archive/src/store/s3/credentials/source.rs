//! Selects the source of AWS credentials, in the order of the AWS CLI.

use super::host::{Container, MetadataService};
use crate::store::StoreOptions;
use crate::store::s3::profile::{Profile, Profiles, expand_home, is_true};
use crate::store::s3::region::{self, DEFAULT_REGION};
use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential};
use rekindle_net::proxy::is_loopback;
use reqwest::Url;
use std::path::PathBuf;
use std::sync::Arc;

/// The link-local addresses at which ECS and EKS serve credentials.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// The settings of profiles that need a user to sign in.
const INTERACTIVE_SETTINGS: [&str; 3] = ["sso_session", "sso_start_url", "login_session"];

/// The settings with which `object_store` fetches credentials.
pub(super) type BuiltinSettings = Vec<(Key, String)>;

/// Where credentials come from.
pub(in crate::store::s3) enum Source {
    Keys(Arc<AwsCredential>),
    /// The program and arguments of a `credential_process`.
    Process(Vec<String>),
    /// A role, and the source of the credentials that assume it.
    Role(Role, Box<Source>),
    /// A web identity, which `object_store` exchanges.
    WebIdentity(BuiltinSettings),
    Container(Container),
    /// The instance metadata service, unless it is disabled. `tried` lists the earlier sources.
    Instance {
        service: Option<MetadataService>,
        tried: String,
    },
}

/// The parameters for assuming a role.
pub(in crate::store::s3) struct Role {
    pub arn: String,
    /// Further parameters of the `AssumeRole` request.
    pub parameters: Vec<(&'static str, String)>,
    pub endpoint: Url,
    pub region: String,
}

/// Checks access keys. The signer panics on characters that an HTTP header cannot contain.
pub(super) fn keys(
    key_id: &str,
    secret_key: &str,
    token: Option<&str>,
) -> Result<Arc<AwsCredential>, String> {
    let token = token.filter(|token| !token.is_empty());
    if key_id.is_empty() || secret_key.is_empty() {
        return Err("the access key ID or the secret access key is empty".to_owned());
    }
    if [key_id, token.unwrap_or_default()].iter().any(|text| text.contains(char::is_control)) {
        return Err("the access key ID or the session token contains a control character, such \
                    as a line break"
            .to_owned());
    }
    let (key_id, secret_key) = (key_id.to_owned(), secret_key.to_owned());
    Ok(Arc::new(AwsCredential { key_id, secret_key, token: token.map(str::to_owned) }))
}

/// The inputs from which a source is selected.
pub(in crate::store::s3) struct Chain<'a> {
    pub options: &'a StoreOptions,
    pub profiles: &'a Profiles,
    /// The current profile. Its region and endpoints also apply to its source profiles.
    pub profile: Option<Profile<'a>>,
}

impl Chain<'_> {
    pub(in crate::store::s3) fn environment_keys(&self) -> Result<Option<Source>, String> {
        let get = |name| self.options.variable(name);
        let token = get("AWS_TOKEN").or(get("AWS_SESSION_TOKEN"));
        match (get("AWS_ACCESS_KEY_ID"), get("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => Ok(Some(Source::Keys(keys(id, secret, token)?))),
            (Some(_), None) => Err("missing SecretAccessKey: set AWS_SECRET_ACCESS_KEY".to_owned()),
            (None, Some(_)) => Err("missing AccessKeyId: set AWS_ACCESS_KEY_ID".to_owned()),
            (None, None) => Ok(None),
        }
    }

    pub(in crate::store::s3) fn environment_web_identity(&self) -> Option<Source> {
        let is_set = |name| self.options.variable(name).is_some();
        let is_complete = is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && is_set("AWS_ROLE_ARN");
        let mut settings = self.settings(&[
            (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE"),
            (Key::RoleArn, "AWS_ROLE_ARN"),
            (Key::RoleSessionName, "AWS_ROLE_SESSION_NAME"),
            (Key::StsEndpoint, "AWS_ENDPOINT_URL_STS"),
        ]);
        if let Some(name) = region::configured(self.options) {
            settings.push((Key::Region, name.into()));
            if !is_set("AWS_ENDPOINT_URL_STS") {
                settings.push((Key::StsEndpoint, format!("https://{}", region::host("sts", name))));
            }
        }
        is_complete.then_some(Source::WebIdentity(settings))
    }

    /// The credentials of the current profile, if it has any.
    pub(in crate::store::s3) fn current_profile(&self) -> Result<Option<Source>, String> {
        self.profile.map_or(Ok(None), |profile| self.of_profile(profile, &[]))
    }

    /// The role of the container or the instance. `profile_result` says why no profile is used.
    pub(in crate::store::s3) fn host_role(&self, profile_result: &str) -> Result<Source, String> {
        let tried = format!(
            "AWS_ACCESS_KEY_ID is not set; AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN are not \
             both set; {profile_result}; no container credentials are configured; "
        );
        self.container()?.map_or_else(|| self.instance(tried), Ok)
    }

    /// `parents` are the profiles whose `source_profile` led to this one.
    fn of_profile(&self, profile: Profile<'_>, parents: &[&str]) -> Result<Option<Source>, String> {
        let invalid = |cause: String| format!("invalid AWS profile {}: {cause}", profile.name);
        // The keys of a source profile take precedence over its role, so it can be its own source.
        let is_source_with_keys = !parents.is_empty() && profile.get("aws_access_key_id").is_some();
        if let Some(arn) = profile.get("role_arn").filter(|_| !is_source_with_keys) {
            return self.role(profile, arn, parents).map(Some);
        }
        if INTERACTIVE_SETTINGS.iter().any(|name| profile.get(name).is_some())
            // Sign-in helpers keep the SSO settings next to their `credential_process`.
            && profile.get("credential_process").is_none()
        {
            return Err(interactive_error(profile, "single sign-on"));
        }
        let keys = profile_keys(Profile { config: None, ..profile }).map_err(invalid)?;
        match (keys, profile.get("credential_process")) {
            (Some(keys), _) => Ok(Some(keys)),
            (None, Some(command)) => match shlex::split(command) {
                Some(words) if !words.is_empty() => Ok(Some(Source::Process(words))),
                _ => Err(invalid("credential_process has an unclosed quote".to_owned())),
            },
            (None, None) => profile_keys(Profile { credentials: None, ..profile }).map_err(invalid),
        }
    }

    fn role(&self, profile: Profile<'_>, arn: &str, parents: &[&str]) -> Result<Source, String> {
        let invalid = |cause: &str| format!("invalid AWS profile {}: {cause}", profile.name);
        if parents.contains(&profile.name) {
            let path = parents.join(" -> ");
            return Err(invalid(&format!(
                "source_profile forms a loop: {path} -> {}",
                profile.name
            )));
        }
        if profile.get("mfa_serial").is_some() {
            return Err(interactive_error(profile, "an MFA code"));
        }
        let (endpoint, region) = self.sts().map_err(|cause| invalid(&cause))?;
        let session = profile.get("role_session_name").unwrap_or("rekindle").to_owned();
        if let Some(file) = profile.get("web_identity_token_file") {
            return Ok(Source::WebIdentity(vec![
                (Key::WebIdentityTokenFile, expand_home(file, self.options).display().to_string()),
                (Key::RoleArn, arn.to_owned()),
                (Key::RoleSessionName, session),
                (Key::StsEndpoint, endpoint.into()),
            ]));
        }
        let source = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(name), None) => {
                let missing = || invalid(&format!("source_profile {name} does not exist"));
                let source = self.profiles.get(name).ok_or_else(missing)?;
                self.of_profile(source, &[parents, &[profile.name]].concat())?
                    .ok_or_else(|| invalid(&format!("source_profile {name} has no credentials")))?
            }
            (None, Some(name)) => self.credential_source(name).map_err(|cause| invalid(&cause))?,
            _ => return Err(invalid("role_arn needs either source_profile or credential_source")),
        };
        let mut parameters = vec![("RoleSessionName", session)];
        for (parameter, name) in
            [("ExternalId", "external_id"), ("DurationSeconds", "duration_seconds")]
        {
            parameters.extend(profile.get(name).map(|value| (parameter, value.to_owned())));
        }
        let arn = arn.to_owned();
        Ok(Source::Role(Role { arn, parameters, endpoint, region }, Box::new(source)))
    }

    fn credential_source(&self, name: &str) -> Result<Source, String> {
        let source = match name.to_ascii_lowercase().as_str() {
            "environment" => self.environment_keys()?,
            "ecscontainer" => self.container()?,
            "ec2instancemetadata" => Some(self.instance(String::new())?),
            _ => {
                let known = "Environment, EcsContainer or Ec2InstanceMetadata";
                return Err(format!("credential_source must be {known}"));
            }
        };
        source.ok_or_else(|| format!("the variables for credential_source {name} are not set"))
    }

    /// The endpoint and region of the Security Token Service.
    fn sts(&self) -> Result<(Url, String), String> {
        let region = region::configured(self.options).or(self.setting("region"));
        let region = region.unwrap_or(DEFAULT_REGION);
        let get = |name| self.options.variable(name);
        let url = match (get("AWS_ENDPOINT_URL_STS").or(get("AWS_ENDPOINT_URL")), self.profile) {
            (None, Some(profile)) => self.profiles.endpoint(profile, "sts", self.options)?,
            (url, _) => url,
        };
        region::check(region, url.is_some())?;
        let default = format!("https://{}", region::host("sts", region));
        Ok((parse_url(url.unwrap_or(&default), "the STS endpoint")?, region.to_owned()))
    }

    fn container(&self) -> Result<Option<Source>, String> {
        const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
        const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
        let get = |name| self.options.variable(name);
        let url = match (get(RELATIVE), get(FULL)) {
            (Some(path), _) => {
                parse_url(&format!("http://{}{path}", CONTAINER_HOSTS[0]), RELATIVE)?
            }
            (None, Some(url)) => parse_url(url, FULL)?,
            (None, None) => return Ok(None),
        };
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = is_loopback(&url) || CONTAINER_HOSTS.contains(&host);
        if url.scheme() == "http" && !is_local {
            return Err(format!("{FULL} must use https://, or a loopback, ECS or EKS address"));
        }
        let token = get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned);
        let token_file = get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from);
        Ok(Some(Source::Container(Container { url, token, token_file })))
    }

    fn instance(&self, tried: String) -> Result<Source, String> {
        let get = |name| self.options.variable(name);
        if is_true(get("AWS_EC2_METADATA_DISABLED")) {
            return Ok(Source::Instance { service: None, tried });
        }
        let mode = get("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE")
            .or(self.setting("ec2_metadata_service_endpoint_mode"));
        let is_ipv6 = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
        let endpoint = get("AWS_METADATA_ENDPOINT")
            .or(get("AWS_EC2_METADATA_SERVICE_ENDPOINT"))
            .or(self.setting("ec2_metadata_service_endpoint"))
            .unwrap_or(if is_ipv6 { "http://[fd00:ec2::254]" } else { "http://169.254.169.254" });
        let endpoint = parse_url(endpoint, "the instance metadata endpoint")?;
        let v1_disabled =
            get("AWS_EC2_METADATA_V1_DISABLED").or(self.setting("ec2_metadata_v1_disabled"));
        let is_off =
            |value: &str| ["0", "false", "off", "no", "n"].contains(&&*value.to_lowercase());
        let allows_v1 = !is_true(v1_disabled) && !get("AWS_IMDSV1_FALLBACK").is_some_and(is_off);
        Ok(Source::Instance { service: Some(MetadataService { endpoint, allows_v1 }), tried })
    }

    /// A setting of the current profile.
    fn setting(&self, name: &str) -> Option<&str> {
        self.profile?.get(name)
    }

    /// The values of those `variables` that are set.
    fn settings(&self, variables: &[(Key, &str)]) -> BuiltinSettings {
        let value = |(key, name): &(Key, &str)| Some((*key, self.options.variable(name)?.into()));
        variables.iter().filter_map(value).collect()
    }
}

fn profile_keys(profile: Profile<'_>) -> Result<Option<Source>, String> {
    let token = profile.get("aws_session_token").or(profile.get("aws_security_token"));
    match (profile.get("aws_access_key_id"), profile.get("aws_secret_access_key")) {
        (Some(id), Some(secret)) => Ok(Some(Source::Keys(keys(id, secret, token)?))),
        (None, None) => Ok(None),
        _ => Err("set both aws_access_key_id and aws_secret_access_key in one file".to_owned()),
    }
}

fn interactive_error(profile: Profile<'_>, needs: &str) -> String {
    let name = shlex::try_quote(profile.name).unwrap_or_default();
    format!(
        "unsupported AWS profile {name}: it requires {needs}. Sign in with the AWS CLI, and set \
         AWS_PROFILE to a new profile with the line `credential_process = aws configure \
         export-credentials --profile {name} --format process`"
    )
}

/// Parses an HTTP or HTTPS URL. An error never repeats the value, which may contain a secret.
fn parse_url(text: &str, name: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    let url = url.filter(|url| url.as_str().parse::<http::Uri>().is_ok());
    url.ok_or_else(|| format!("{name} must be a URL that starts with https:// or http://"))
}
