//! Finds and reads the profiles of the AWS CLI.

mod file;

use crate::store::StoreOptions;
use file::{Section, Sections};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The variables that name a profile, in order of precedence.
const PROFILE_VARIABLES: [&str; 2] = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
/// The variable that names each file, and the file's default path in the home directory.
const FILES: [(&str, &str); 2] =
    [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")];
const DEFAULT_PROFILE: &str = "default";
/// Maximum size of a profile file or a token file.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The contents of the `config` and `credentials` files.
#[derive(Default)]
pub(super) struct Profiles {
    config: Sections,
    credentials: Sections,
    /// The paths that were searched, for messages.
    pub searched: String,
}

/// One profile's sections in both files.
#[derive(Clone, Copy)]
pub(super) struct Profile<'a> {
    pub name: &'a str,
    pub config: Option<&'a Section>,
    pub credentials: Option<&'a Section>,
}

impl<'a> Profile<'a> {
    /// A setting that is not empty. The `credentials` file takes precedence.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        let values = [self.credentials, self.config].into_iter().flatten();
        let mut values = values.filter_map(|section| section.get(name));
        values.find(|value| !value.is_empty()).map(String::as_str)
    }
}

impl Profiles {
    /// Reads both files. A missing file counts as empty.
    pub(super) fn read(options: &StoreOptions) -> Result<Self, String> {
        let [config, credentials] = paths(options).map(|(_, path)| path);
        let shown = [&config, &credentials].into_iter().flatten();
        let shown: Vec<_> = shown.map(|path| path.display().to_string()).collect();
        let searched = match shown.is_empty() {
            true => "~/.aws (HOME is not set)".to_owned(),
            false => shown.join(" or "),
        };
        Ok(Self {
            config: read_sections(config.as_deref())?,
            credentials: read_sections(credentials.as_deref())?,
            searched,
        })
    }

    pub(super) fn get<'a>(&'a self, name: &'a str) -> Option<Profile<'a>> {
        let config = self.config.get(&format!("profile {name}"));
        let config = config.or_else(|| self.config.get(name).filter(|_| name == DEFAULT_PROFILE));
        let credentials = self.credentials.get(name);
        config.or(credentials).map(|_| Profile { name, config, credentials })
    }

    /// The profile that the environment names, or else the default profile if it exists.
    pub(super) fn current<'a>(
        &'a self,
        options: &'a StoreOptions,
    ) -> Result<Option<Profile<'a>>, String> {
        let Some((variable, name)) = named(options) else { return Ok(self.get(DEFAULT_PROFILE)) };
        self.get(name).map(Some).ok_or_else(|| {
            format!("AWS profile not found: {name} (from {variable}) is not in {}", self.searched)
        })
    }

    /// The endpoint that a profile sets for a service, such as `s3` or `sts`.
    pub(super) fn endpoint<'a>(
        &'a self,
        profile: Profile<'a>,
        service: &str,
        options: &StoreOptions,
    ) -> Result<Option<&'a str>, String> {
        let ignore = options.variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
        if is_true(ignore.or(profile.get("ignore_configured_endpoint_urls"))) {
            return Ok(None);
        }
        let key = format!("{service}.endpoint_url");
        let services = profile.get("services").map(|name| {
            self.config.get(&format!("services {name}")).ok_or_else(|| {
                format!(
                    "invalid AWS profile {}: there is no section [services {name}]",
                    profile.name
                )
            })
        });
        let specific = services.transpose()?.and_then(|section| section.get(&key));
        Ok(specific.map(String::as_str).or(profile.get(&key)).or(profile.get("endpoint_url")))
    }
}

/// The variable that names a profile, and its value.
fn named(options: &StoreOptions) -> Option<(&'static str, &str)> {
    PROFILE_VARIABLES.into_iter().find_map(|name| Some((name, options.variable(name)?)))
}

/// The variables that select a profile or one of its files.
pub(super) fn variables() -> impl Iterator<Item = &'static str> {
    PROFILE_VARIABLES.into_iter().chain(FILES.map(|(name, _)| name))
}

/// The variable for each file and the file's path, if it has one.
pub(super) fn paths(options: &StoreOptions) -> [(&'static str, Option<PathBuf>); 2] {
    FILES.map(|(name, default)| match options.variable(name) {
        Some(path) => (name, Some(expand_home(path, options))),
        None => (name, options.variable("HOME").map(|home| Path::new(home).join(default))),
    })
}

/// Replaces a leading `~/` with the home directory.
pub(super) fn expand_home(path: &str, options: &StoreOptions) -> PathBuf {
    match (path.strip_prefix("~/"), options.variable("HOME")) {
        (Some(rest), Some(home)) => Path::new(home).join(rest),
        _ => path.into(),
    }
}

pub(super) fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)? as u64 {
        MAX_FILE_BYTES => Err(io::ErrorKind::FileTooLarge.into()),
        _ => Ok(bytes),
    }
}

fn read_sections(path: Option<&Path>) -> Result<Sections, String> {
    let Some(path) = path else { return Ok(Sections::new()) };
    let sections = match read_file(path) {
        Ok(bytes) => file::parse(&String::from_utf8_lossy(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Sections::new()),
        Err(error) => Err(error.to_string()),
    };
    sections.map_err(|cause| format!("cannot read AWS profiles from {}: {cause}", path.display()))
}
