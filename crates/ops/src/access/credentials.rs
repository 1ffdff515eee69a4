//! Reads credentials in etcdbrctl's layout. A variable names a directory with one file per field
//! or, with the suffix `_JSON`, one file with all fields.
//!
//! The fields are converted to the providers' standard variables, and override them. No message
//! ever contains their values.

use crate::runtime::error::Failure;
use rekindle_archive::{Location, Provider};
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The common part of the names of the environment variables that point to credential files.
const VARIABLE_SUFFIX: &str = "_APPLICATION_CREDENTIALS";

/// A field's name, the variable that it is converted to, and whether it is required.
type CredentialField = (&'static str, &'static str, bool);

/// One provider's credential fields, as in etcdbrctl's `pkg/snapstore`.
struct ProviderCredentials {
    /// Prefix of the provider's variable names.
    prefix: &'static str,
    fields: &'static [CredentialField],
    /// Variables to remove, because they would belong to different credentials.
    conflicting_variables: &'static [&'static str],
}

const PROVIDERS: [ProviderCredentials; 3] = [
    ProviderCredentials {
        prefix: "AWS",
        fields: &[
            ("accessKeyID", "AWS_ACCESS_KEY_ID", true),
            ("secretAccessKey", "AWS_SECRET_ACCESS_KEY", true),
            ("region", "AWS_REGION", false),
            ("endpoint", "AWS_ENDPOINT_URL_S3", false),
            (CA_FIELD, CA_FIELD, false),
        ],
        conflicting_variables: &["AWS_SESSION_TOKEN"],
    },
    ProviderCredentials {
        prefix: "AZURE",
        fields: &[
            ("storageAccount", "AZURE_STORAGE_ACCOUNT", true),
            ("storageKey", "AZURE_STORAGE_KEY", true),
            ("domain", "AZURE_STORAGE_DOMAIN", false),
        ],
        conflicting_variables: &[
            "AZURE_STORAGE_ACCOUNT_KEY",
            "AZURE_STORAGE_ACCOUNT_NAME",
            "AZURE_STORAGE_CONNECTION_STRING",
            "AZURE_STORAGE_SAS_TOKEN",
        ],
    },
    ProviderCredentials {
        prefix: "OPENSHIFT",
        fields: &[
            ("accessKeyID", "OCS_ACCESS_KEY_ID", true),
            ("secretAccessKey", "OCS_SECRET_ACCESS_KEY", true),
            ("region", "OCS_REGION", false),
            ("endpoint", "OCS_ENDPOINT", true),
            ("disableSSL", "OCS_DISABLE_SSL", false),
        ],
        conflicting_variables: &[],
    },
];

/// The field with trusted CA certificates in PEM. It is carried in the variable map, but is not a
/// real variable.
const CA_FIELD: &str = "trustedCaCert";

/// etcdbrctl's legacy variables, and their current names.
const LEGACY_VARIABLES: [(&str, &str); 2] =
    [("STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT"), ("STORAGE_KEY", "AZURE_STORAGE_KEY")];

/// Removes the credential file variables of providers that `location` does not use, so that their
/// files are not read.
pub(crate) fn retain_provider(location: &Location, variables: &mut BTreeMap<String, String>) {
    let is_needed = |name: &str| match location {
        Location::Bucket { provider: Provider::S3, .. } => !name.contains("AZURE"),
        Location::Bucket { provider: Provider::Azure, .. } => name.contains("AZURE"),
        Location::Bucket { provider: Provider::Gcs, .. } | Location::Directory(_) => false,
    };
    let is_files = |name: &str| name.contains(VARIABLE_SUFFIX) && !name.contains("GOOGLE");
    variables.retain(|name, _| !is_files(name) || is_needed(name));
}

/// Replaces the variables that name credential files with the files' contents. Returns the trusted
/// CA certificates, if there are any.
pub(crate) fn load_into(
    variables: &mut BTreeMap<String, String>,
) -> Result<Option<Vec<u8>>, Failure> {
    // Legacy and current variables are not mixed, because the account and the key must belong
    // together.
    let is_newer =
        |name: &String| name.starts_with(LEGACY_VARIABLES[0].1) || name == LEGACY_VARIABLES[1].1;
    if !variables.keys().any(is_newer) {
        let older = LEGACY_VARIABLES
            .map(|(older, name)| Some((name.to_owned(), variables.get(older)?.clone())));
        variables.extend(older.into_iter().flatten());
    }
    for files in &PROVIDERS {
        let name = format!("{}{VARIABLE_SUFFIX}", files.prefix);
        let [json, directory] = [format!("{name}_JSON"), name]
            .map(|name| Some((variables.remove(&name).filter(|path| !path.is_empty())?, name)));
        let (mut found, name) = match (json, directory) {
            (Some((path, name)), _) => (read_json_fields(Path::new(&path), &name)?, name),
            (None, Some((path, name))) => {
                (read_directory_fields(Path::new(&path), &name, files)?, name)
            }
            (None, None) => continue,
        };
        files.conflicting_variables.iter().for_each(|other| _ = variables.remove(*other));
        for (field, variable, is_needed) in files.fields {
            match found.remove(*field) {
                Some(value) => _ = variables.insert((*variable).to_owned(), value),
                None if *is_needed => return Err(missing_field_error(&name, field)),
                None => {}
            }
        }
    }
    if let Some(endpoint) = variables.get_mut("AWS_ENDPOINT_URL_S3")
        && !endpoint.contains("://")
    {
        endpoint.insert_str(0, "https://");
    }
    Ok(variables.remove(CA_FIELD).map(String::into_bytes))
}

fn missing_field_error(name: &str, field: &str) -> Failure {
    Failure::new(
        Code::BadData,
        format!("the credentials in {name} lack the required field {field}"),
    )
    .remedy(
        "add the field, or unset this variable and use the storage provider's standard \
             environment variables",
    )
}

fn read_error(name: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::io(&format!("reading the credentials in {name} from"), path, error)
}

/// Reads the string and boolean fields of a JSON file.
fn read_json_fields(path: &Path, name: &str) -> Result<BTreeMap<String, String>, Failure> {
    let bytes =
        rekindle_os::fs::read_small(path).map_err(|error| read_error(name, path, &error))?;
    let json = rekindle_os::text::without_bom(std::str::from_utf8(&bytes).unwrap_or_default());
    // The parser's error is not shown, because it could quote a secret.
    let Ok(Value::Object(fields)) = serde_json::from_str(json) else {
        let message =
            format!("credentials file {} (from {name}) is not a JSON object", path.display());
        return Err(Failure::new(Code::BadData, message)
            .remedy("use a JSON object with etcdbrctl's field names, such as accessKeyID"));
    };
    let text = |value| match value {
        Value::String(text) => Some(text.trim().to_owned()).filter(|text| !text.is_empty()),
        Value::Bool(is_set) => Some(is_set.to_string()),
        _ => None,
    };
    Ok(fields.into_iter().filter_map(|(field, value)| Some((field, text(value)?))).collect())
}

/// Reads a directory with one file per field. A JSON file in the directory takes precedence.
fn read_directory_fields(
    path: &Path,
    name: &str,
    files: &ProviderCredentials,
) -> Result<BTreeMap<String, String>, Failure> {
    let listed = std::fs::read_dir(path).map_err(|error| read_error(name, path, &error))?;
    let mut paths: Vec<PathBuf> = listed.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    if let Some(json) = paths.iter().find(|path| path.extension().is_some_and(|it| it == "json")) {
        return read_json_fields(json, name);
    }
    let mut found = BTreeMap::new();
    for (field, ..) in files.fields {
        let path = path.join(field);
        if paths.contains(&path) {
            let text = rekindle_os::fs::read_small_text(&path);
            let text = text.map_err(|error| read_error(name, &path, &error))?;
            // Editors add a final line break, which is not part of the value.
            let text = text.trim();
            found.extend((!text.is_empty()).then(|| ((*field).to_owned(), text.to_owned())));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a temporary directory with the given files.
    fn directory_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        directory
    }

    /// The variables after [`load_into`].
    fn load_variables(variables: &[(&str, &str)]) -> Result<BTreeMap<String, String>, Failure> {
        let own = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut variables: BTreeMap<_, _> = own.collect();
        let ca = load_into(&mut variables)?;
        let ca = ca.map(|ca| ("the authorities".to_owned(), String::from_utf8(ca).unwrap()));
        variables.extend(ca);
        Ok(variables)
    }

    #[track_caller]
    fn check(variables: &[(&str, &str)], want: &[(&str, &str)]) {
        let got = load_variables(variables).unwrap();
        let got: Vec<_> = got.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(got, want);
    }

    /// Users who migrate from etcd-druid have their credentials in these files.
    #[test]
    fn reads_etcd_druid_credential_files() {
        let s3 = [
            ("accessKeyID", "\u{feff}id\r\n"),
            ("secretAccessKey", "secret"),
            ("region", "eu-1"),
            ("bucketName", "b"),
        ];
        let s3_becomes = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_REGION", "eu-1"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ];
        let directory = directory_with(&s3);
        let path = directory.path().to_str().unwrap();
        // A session token of other credentials must not be combined with these.
        let other = [("AWS_ACCESS_KEY_ID", "other"), ("AWS_SESSION_TOKEN", "other")];
        check(&[&[("AWS_APPLICATION_CREDENTIALS", path)], &other[..]].concat(), &s3_becomes);

        let json = r#"{"accessKeyID": "id", "secretAccessKey": "secret", "region": "eu-1",
            "endpoint": "minio:9000", "s3ForcePathStyle": true, "trustedCaCert": "PEM"}"#;
        let directory = directory_with(&[("secret.json", json)]);
        let file = directory.path().join("secret.json");
        let more = [("AWS_ENDPOINT_URL_S3", "https://minio:9000"), ("the authorities", "PEM")];
        let mut want = [&s3_becomes[..], &more].concat();
        want.sort_unstable();
        check(&[("AWS_APPLICATION_CREDENTIALS_JSON", file.to_str().unwrap())], &want);
        // Some versions of etcd-druid mount a directory that contains the JSON file.
        check(&[("AWS_APPLICATION_CREDENTIALS", directory.path().to_str().unwrap())], &want);

        let azure = [("AZURE_STORAGE_ACCOUNT", "name"), ("AZURE_STORAGE_KEY", "secret")];
        let directory = directory_with(&[("storageAccount", "name"), ("storageKey", "secret")]);
        let path = directory.path().to_str().unwrap();
        check(&[("AZURE_APPLICATION_CREDENTIALS", path)], &azure);
        let json = r#"{"storageAccount": "name", "storageKey": "secret \r\n"}"#;
        let directory = directory_with(&[("x", &format!("\u{feff}{json}"))]);
        let file = directory.path().join("x");
        check(&[("AZURE_APPLICATION_CREDENTIALS_JSON", file.to_str().unwrap())], &azure);
        let older = [("STORAGE_ACCOUNT", "name"), ("STORAGE_KEY", "secret")];
        check(&older, &[&azure[..], &older].concat());
        let newer = [("AZURE_STORAGE_ACCOUNT", "newer"), ("STORAGE_KEY", "secret")];
        check(&newer, &newer);
    }

    #[test]
    fn errors_contain_no_secrets() {
        let error_text = |files: &[(&str, &str)], end: &str| {
            let directory = directory_with(files);
            let path = directory.path().display().to_string();
            let name = "AZURE_APPLICATION_CREDENTIALS";
            let failure = load_variables(&[(name, &(path + end))]).unwrap_err();
            assert!(failure.remedy.is_some() && failure.message.contains(name), "{failure:?}");
            assert!(!format!("{failure:?}").contains("canary"), "{failure:?}");
            failure.message
        };
        assert!(error_text(&[("storageKey", "canary")], "").contains("field storageAccount"));
        assert!(error_text(&[("a.json", "\"canary\"")], "").contains("is not a JSON object"));
        assert!(
            error_text(&[("a.json", "{\"storageKey\": canary")], "")
                .contains("is not a JSON object")
        );
        assert!(error_text(&[], "/nowhere").contains("/nowhere"));
    }

    #[test]
    fn ignores_credentials_of_other_providers() {
        let left = |location: &str| {
            let names = ["AWS_APPLICATION_CREDENTIALS", "AZURE_APPLICATION_CREDENTIALS_JSON"];
            let google = "GOOGLE_APPLICATION_CREDENTIALS";
            let all = names.into_iter().chain([google]);
            let mut variables = all.map(|name| (name.to_owned(), "/nowhere".to_owned())).collect();
            retain_provider(&Location::parse(location).unwrap(), &mut variables);
            assert!(variables.remove(google).is_some(), "that is Google's own");
            variables.into_keys().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(left("s3://b"), "AWS_APPLICATION_CREDENTIALS");
        assert_eq!(left("az://c"), "AZURE_APPLICATION_CREDENTIALS_JSON");
        assert_eq!((left("gs://b"), left("/b")), (String::new(), String::new()));
    }
}
