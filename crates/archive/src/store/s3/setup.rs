//! Combines the options, the environment and the AWS profile into the settings of an S3 client.
//!
//! The precedence is that of the AWS CLI, with one exception. A default profile that no variable
//! selects may have been written for other tools. It applies only if it supplies the credentials,
//! so it cannot redirect or break backups that use other credentials.

use super::credentials::{Chain, Source};
use super::profile::{self, Profile, Profiles};
use super::region::{self, DEFAULT_REGION};
use crate::store::reload::CredentialFiles;
use crate::store::{Provider, StoreOptions, endpoint_variables};
use object_store::aws::AwsCredential;
use rekindle_net::tls::CaBundle;
use std::path::PathBuf;

/// The variables that are read here in addition to those of `object_store` and the profile.
const VARIABLES: [&str; 6] = [
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE",
    "AWS_EC2_METADATA_V1_DISABLED",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
];

/// Whether a variable selects a profile or configures a source of credentials.
pub(in crate::store) fn is_setup_variable(name: &str) -> bool {
    profile::variables().chain(VARIABLES).any(|known| known == name)
}

/// The settings of an S3 client that [`StoreOptions`] has no field for.
pub(in crate::store) struct AwsSetup {
    pub(super) source: Source,
    /// The region to try first.
    pub(super) region: String,
    /// Whether the profile asks for `HOST/BUCKET` addressing.
    pub(super) path_style: bool,
    /// The profile files, if the credentials come from them.
    pub(super) credential_files: Option<CredentialFiles<AwsCredential>>,
    uses_profile: bool,
}

impl AwsSetup {
    /// Reads the profiles, and fills in the endpoint, addressing style and CA that `options` lack.
    pub(in crate::store) fn resolve(options: &mut StoreOptions) -> Result<Self, String> {
        let given = options.clone();
        let paths = profile::paths(&given).into_iter().filter_map(|(_, path)| path);
        let files = CredentialFiles::watch(paths);
        let is_selected = profile::variables().any(|name| given.variable(name).is_some());
        let (profiles, unreadable) = match Profiles::read(&given) {
            Ok(profiles) => (profiles, None),
            Err(cause) if is_selected => return Err(cause),
            Err(cause) => (Profiles::default(), Some(cause)),
        };
        let current = profiles.current(&given)?;
        let chain = Chain { options: &given, profiles: &profiles, profile: current };
        let (source, is_from_profile) = select_source(&chain, is_selected, unreadable)?;
        let profile = current.filter(|_| is_selected || is_from_profile);
        let setting = |name| profile.and_then(|profile: Profile<'_>| profile.get(name));

        let mut names = endpoint_variables(Provider::S3).iter();
        let has_variable = names.any(|name| given.variable(name).is_some());
        if let Some(profile) = profile.filter(|_| given.endpoint_url.is_none() && !has_variable) {
            options.endpoint_url = profiles.endpoint(profile, "s3", &given)?.map(str::to_owned);
        }
        let bundle = given.variable("AWS_CA_BUNDLE").or(setting("ca_bundle"));
        if let Some(path) = bundle.filter(|_| given.ca.is_none() && !given.skip_tls_verify) {
            let ca = CaBundle::read(&profile::expand_home(path, &given));
            let ca = ca.map_err(|error| format!("cannot read the CA bundle {path}: {error}"))?;
            options.ca = Some(ca);
        }
        let style = setting("s3.addressing_style");
        options.virtual_host_style |= style == Some("virtual");
        let region = region::configured(&given).or(setting("region")).unwrap_or(DEFAULT_REGION);
        region::check(region, has_variable || options.endpoint_url.is_some())?;
        Ok(Self {
            source,
            region: region.to_owned(),
            path_style: style == Some("path"),
            credential_files: is_from_profile.then_some(files),
            uses_profile: profile.is_some(),
        })
    }

    /// Reads the current profile's credentials again. No other source can replace them.
    pub(super) fn profile_source(options: &StoreOptions) -> Result<Source, String> {
        let profiles = Profiles::read(options)?;
        let chain = Chain { options, profiles: &profiles, profile: profiles.current(options)? };
        let missing = || format!("the AWS profile has no credentials in {}", profiles.searched);
        chain.current_profile()?.ok_or_else(missing)
    }
}

/// Returns the first source that is configured, and whether it is the profile.
fn select_source(
    chain: &Chain<'_>,
    is_selected: bool,
    unreadable: Option<String>,
) -> Result<(Source, bool), String> {
    if let Some(source) = chain.environment_keys()? {
        return Ok((source, false));
    }
    let has_role = chain.profile.is_some_and(|profile| profile.get("role_arn").is_some());
    if let Some(source) = chain.environment_web_identity().filter(|_| !(is_selected && has_role)) {
        return Ok((source, false));
    }
    let profile_result = match chain.current_profile() {
        Ok(Some(source)) => return Ok((source, true)),
        Err(cause) if is_selected => return Err(cause),
        Err(cause) => cause,
        Ok(None) => unreadable.unwrap_or_else(|| {
            let name = chain.profile.map_or("default", |profile| profile.name);
            format!("profile {name} has no credentials in {}", chain.profiles.searched)
        }),
    };
    let chain = Chain { profile: chain.profile.filter(|_| is_selected), ..*chain };
    Ok((chain.host_role(&profile_result)?, false))
}

impl StoreOptions {
    /// The existing AWS profile files that an S3 store takes settings from, each with the variable
    /// that names it. A process with another home directory needs these variables.
    pub fn aws_profile_files(&self) -> Vec<(&'static str, PathBuf)> {
        let is_used = AwsSetup::resolve(&mut self.clone()).is_ok_and(|setup| setup.uses_profile);
        let files = profile::paths(self).into_iter().filter_map(|(name, path)| Some((name, path?)));
        files.filter(|(_, path)| is_used && path.exists()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "aws_access_key_id = file\naws_secret_access_key = canary\n";
    const ENV_KEYS: &str = "AWS_ACCESS_KEY_ID=env AWS_SECRET_ACCESS_KEY=canary";
    const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=/token AWS_ROLE_ARN=arn";

    /// Resolves the settings for these files and `NAME=VALUE` words. Nothing is fetched.
    fn resolve(
        config: &str,
        credentials: &str,
        variables: &str,
    ) -> Result<(AwsSetup, StoreOptions), String> {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        std::fs::write(home.path().join(".aws/config"), config).unwrap();
        std::fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
        let pairs = variables.split(' ').filter_map(|word| word.split_once('='));
        let pairs = pairs.chain([("HOME", home.path().to_str().unwrap())]);
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut options = StoreOptions { variables, ..StoreOptions::default() };
        Ok((AwsSetup::resolve(&mut options)?, options))
    }

    fn describe(source: &Source) -> String {
        match source {
            Source::Keys(keys) => format!("keys {}", keys.key_id),
            Source::Process(words) => format!("process {}", words.join("|")),
            Source::Role(role, source) => format!("role {} by {}", role.arn, describe(source)),
            Source::WebIdentity(settings) => format!("builtin {}", settings[0].1),
            Source::Container(_) => "container".to_owned(),
            Source::Instance { tried, .. } => format!("instance after {tried}"),
        }
    }

    #[track_caller]
    fn check(config: &str, credentials: &str, variables: &str, want: &str) {
        let found = resolve(config, credentials, variables);
        let found = found.map_or_else(|e| format!("error: {e}"), |(it, _)| describe(&it.source));
        assert!(found.starts_with(want) && !found.contains("canary"), "{found}");
    }

    #[test]
    fn sources_have_the_precedence_of_the_aws_cli() {
        let (default, named) = (format!("[default]\n{KEYS}"), format!("[a]\n{KEYS}"));
        let process = "[default]\ncredential_process = \"/my tool\" 'a b' $c\n";
        let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1/";
        check("", &default, "", "keys file");
        check(&default, "", "", "keys file");
        check("", &default, ENV_KEYS, "keys env");
        check("", &default, WEB_IDENTITY, "builtin /token");
        check("", &default, container, "keys file");
        check("", "", container, "container");
        check("", &named, "AWS_PROFILE=a AWS_DEFAULT_PROFILE=b", "keys file");
        check("", &named, "AWS_DEFAULT_PROFILE=a", "keys file");
        check("", &named, &format!("AWS_PROFILE=a {ENV_KEYS}"), "keys env");
        check(&named, "", "AWS_PROFILE=a AWS_SHARED_CREDENTIALS_FILE=~/.aws/config", "keys file");
        check(process, &default, "", "keys file");
        check(&format!("{process}{KEYS}"), "", "", "process /my tool|a b|$c");
        check(&named, &default, "AWS_PROFILE=a", "error: AWS profile not found: a");
        check("", "", &format!("AWS_PROFILE=a {ENV_KEYS}"), "error: AWS profile not found: a");
        check("", "[a]\ncanary", "AWS_PROFILE=a", "error: cannot read AWS profiles");
        check("", "[a]\naws_secret_access_key=canary", "AWS_PROFILE=a", "error: invalid AWS");
        let remote = "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://example.invalid/";
        check("", "", remote, "error: ");
        check("", "", &format!("{remote} AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/t"), "error: ");
    }

    #[test]
    fn resolves_chains_of_roles() {
        let role = |settings: &str, want: &str| {
            let config = format!(
                "[profile a]\nrole_arn = A\n{settings}\n[profile b]\nrole_arn = B\n\
                 source_profile = c\n[profile c]\n{KEYS}[profile d]\nrole_arn = D\nsource_profile = a"
            );
            let want = want.replace("invalid", "error: invalid AWS profile a");
            check(&config, "", &format!("AWS_PROFILE=a {WEB_IDENTITY}"), &want);
        };
        role("source_profile = b", "role A by role B by keys file");
        role(&format!("source_profile = a\n{KEYS}"), "role A by keys file");
        role("credential_source = Ec2InstanceMetadata", "role A by instance");
        role("web_identity_token_file = /other", "builtin /other");
        role("source_profile = d", "invalid: source_profile forms a loop: a -> d -> a");
        role("source_profile = a", "invalid: source_profile forms a loop");
        role("source_profile = x", "invalid: source_profile x does not exist");
        role("credential_source = Environment", "invalid: the variables");
        role("", "invalid: role_arn needs either");
        role("source_profile = c\nmfa_serial = x", "error: unsupported AWS profile a");
    }

    #[test]
    fn a_stray_default_profile_changes_nothing() {
        let elsewhere = "[default]\nendpoint_url = http://a\nca_bundle = /missing\nregion = r";
        for config in [elsewhere, "not a profile", "[default]\nsso_session = s"] {
            for (variables, want) in
                [(ENV_KEYS, "keys env"), (WEB_IDENTITY, "builtin"), ("", "instance")]
            {
                check(config, "", variables, want);
                let (setup, options) = resolve(config, "", variables).unwrap();
                assert_eq!((options.endpoint_url, &*setup.region), (None, DEFAULT_REGION));
            }
        }
        let (setup, _) = resolve("[default]\nsso_session = s", "", "").unwrap();
        assert!(describe(&setup.source).contains("export-credentials --profile default"));
    }

    #[test]
    fn takes_endpoint_and_region_from_the_profile() {
        let config = "[profile a]\nregion = r\nendpoint_url = http://all\nservices = s\n\
                      s3 =\n  addressing_style = virtual\n\
                      [profile b]\nendpoint_url = http://all\n\
                      [services s]\ns3 =\n  endpoint_url = http://s3";
        let check = |variables: &str, endpoint: Option<&str>, region: &str| {
            let (setup, options) = resolve(config, "", variables).unwrap();
            assert_eq!((options.endpoint_url.as_deref(), &*setup.region), (endpoint, region));
            assert_eq!(options.virtual_host_style, variables.contains("PROFILE=a"));
        };
        check("AWS_PROFILE=a", Some("http://s3"), "r");
        check("AWS_PROFILE=b", Some("http://all"), DEFAULT_REGION);
        check("AWS_PROFILE=a AWS_ENDPOINT_URL=http://env AWS_DEFAULT_REGION=e", None, "e");
        check("AWS_PROFILE=a AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", None, "r");
    }

    #[test]
    fn web_identity_in_china_uses_the_local_token_service() {
        let (setup, _) = resolve("", "", &format!("{WEB_IDENTITY} AWS_REGION=cn-north-1")).unwrap();
        let Source::WebIdentity(settings) = setup.source else { panic!("not a web identity") };
        assert!(settings.iter().any(|(_, it)| it == "https://sts.cn-north-1.amazonaws.com.cn"));
    }
}
