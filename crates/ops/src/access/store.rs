//! Resolves and opens the storage locations given on the command line: paths, URLs, or etcdbrctl's
//! flags.

use super::cluster::EnvLookup;
use super::credentials;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{LocationRole, OtherStorageOptions, StorageOptions};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    CaBundle, Location, ObjectSettings, Provider, Retention, Store, StoreOptions,
    endpoint_variables,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A storage provider as etcdbrctl's `--storage-provider` names it.
struct BrctlProvider {
    name: &'static str,
    /// The API of the storage, or `None` for a local directory.
    api: Option<Provider>,
    /// Prefix of etcdbrctl's environment variables for this provider, if they are not the standard
    /// ones.
    env_prefix: Option<&'static str>,
}

const fn brctl_provider(
    name: &'static str,
    api: Option<Provider>,
    env_prefix: Option<&'static str>,
) -> BrctlProvider {
    BrctlProvider { name, api, env_prefix }
}

const PROVIDERS: &[BrctlProvider] = &[
    brctl_provider("S3", Some(Provider::S3), None),
    brctl_provider("GCS", Some(Provider::Gcs), None),
    brctl_provider("ABS", Some(Provider::Azure), None),
    brctl_provider("ECS", Some(Provider::S3), Some("ECS_")),
    brctl_provider("OCS", Some(Provider::S3), Some("OCS_")),
    brctl_provider("Local", None, None),
];

/// The region that etcdbrctl uses in request signatures if the storage has none.
const FALLBACK_REGION: &str = "US-Standard";

impl StorageOptions {
    /// Resolves the location from an argument or from etcdbrctl's flags. With those flags, the
    /// argument is a name under their prefix.
    pub fn location(&self, named: Option<&str>) -> Result<String, Failure> {
        self.location_with_env(named, &super::cluster::env_var)
    }

    fn location_with_env(
        &self,
        named: Option<&str>,
        env: EnvLookup<'_>,
    ) -> Result<String, Failure> {
        let Some(provider) = self.provider()? else {
            if self.store_container.is_some() || self.store_prefix.is_some() {
                return Err(Failure::usage(
                    "--store-container and --store-prefix require --storage-provider",
                )
                .remedy("add --storage-provider"));
            }
            return named.map(str::to_owned).ok_or_else(|| {
                Failure::usage("no backup location was specified")
                    .remedy("specify a path, or a URL such as s3://BUCKET/PREFIX")
            });
        };
        if self.role != LocationRole::Only {
            let message =
                "--storage-provider cannot be used with a command that takes two locations";
            return Err(Failure::usage(message)
                .remedy("specify both locations as paths, or as URLs such as s3://BUCKET/PREFIX"));
        }
        let container = self.store_container.clone().or_else(|| env("STORAGE_CONTAINER"));
        let container = container.ok_or_else(|| {
            Failure::usage(format!(
                "--storage-provider {} requires a container (bucket) name",
                provider.name
            ))
            .remedy("add --store-container, or set STORAGE_CONTAINER")
        })?;
        if let Some(named) = named.filter(|named| named.contains("://") || named.starts_with('/')) {
            let message = format!(
                "the backup location is specified twice: once as {named}, and once with \
                 --storage-provider"
            );
            return Err(Failure::usage(message)
                .remedy("use either the full path or URL, or --storage-provider"));
        }
        named.map(Location::check_not_mistyped).transpose()?;
        let parts = [self.store_prefix.as_deref(), named].into_iter().flatten();
        let parts = parts.map(|part| part.trim_matches('/')).filter(|part| !part.is_empty());
        let container = container.trim_end_matches('/');
        let root = provider.api.map_or_else(|| container.to_owned(), |api| api.url(container));
        Ok(parts.fold(root, |location, part| format!("{location}/{part}")))
    }

    /// Like [`Self::location`], for an argument that may be a local path that is not UTF-8.
    pub fn source_path(&self, named: Option<&Path>) -> Result<PathBuf, Failure> {
        match named.map(Path::to_str) {
            // A path that is not UTF-8 cannot be a URL.
            Some(None) => Ok(named.unwrap_or(Path::new("")).to_owned()),
            named => self.location(named.flatten()).map(PathBuf::from),
        }
    }

    fn provider(&self) -> Result<Option<&'static BrctlProvider>, Failure> {
        let Some(named) = self.storage_provider.as_deref() else { return Ok(None) };
        let known = PROVIDERS.iter().find(|known| known.name.eq_ignore_ascii_case(named));
        known.map(Some).ok_or_else(|| {
            let known: Vec<_> = PROVIDERS.iter().map(|known| known.name).collect();
            Failure::usage(format!("--storage-provider {named} is not supported"))
                .remedy(format!("use one of these providers: {}", known.join(", ")))
        })
    }

    /// Opens the storage at `location`, using the flags, the configuration and the environment.
    pub fn open(&self, context: &Context, location: &Location) -> Result<Store, Failure> {
        if let (Location::Directory(path), Some(_), LocationRole::Only) =
            (location, self.bandwidth, self.role)
        {
            let message = format!(
                "--bandwidth applies only to object storage, but {} is a local path",
                path.display()
            );
            return Err(Failure::usage(message).remedy("remove --bandwidth"));
        }
        let mut variables = env_vars();
        credentials::retain_provider(location, &mut variables);
        if let Location::Directory(_) = location {
            // A local directory needs no CA bundle, so an invalid one must not cause an error.
            variables.remove("AWS_CA_BUNDLE");
        }
        let options = match self.configured(context, location) {
            Some(store) => {
                let options = configured_options(store, variables).map_err(|failure| {
                    let message = format!(
                        "invalid storage settings for {location} in the configuration: {}",
                        failure.message
                    );
                    Failure { message, ..failure }
                })?;
                self.override_options(options)?
            }
            None => self.options(variables)?,
        };
        let old_versions = match (location, self.role) {
            (Location::Bucket { .. }, _) | (_, LocationRole::Only) => self.old_versions,
            // The flag is meant for the other location.
            (Location::Directory(_), _) => false,
        };
        let versions_before = self.versions_before.filter(|_| old_versions);
        let versions_before = versions_before.map(|time| Moment(time.as_millisecond()));
        let store =
            Store::open(location, &StoreOptions { old_versions, versions_before, ..options })?;
        Ok(if self.has_read_cache { store.with_read_cache() } else { store })
    }

    /// The settings that flags and environment give for a location, without a configuration file.
    pub fn resolve(&self, location: &Location) -> Result<StoreOptions, Failure> {
        let mut variables = env_vars();
        credentials::retain_provider(location, &mut variables);
        self.options(variables)
    }

    /// Overrides the configured `options` with the flags that were given.
    fn override_options(&self, options: StoreOptions) -> Result<StoreOptions, Failure> {
        let ca = self.store_ca.as_deref().map(read_ca).transpose()?;
        Ok(StoreOptions {
            endpoint_url: self.endpoint_url.clone().or(options.endpoint_url),
            region: self.region.clone().or(options.region),
            virtual_host_style: self.virtual_host_style || options.virtual_host_style,
            ca: ca.or(options.ca),
            skip_tls_verify: options.skip_tls_verify,
            bandwidth: self.bandwidth.or(options.bandwidth),
            retention: self.retention().or(options.retention),
            new_objects: self.new_objects().or(options.new_objects),
            variables: options.variables,
            ..StoreOptions::default()
        })
    }

    /// The server-side encryption and storage class of new objects.
    pub fn new_objects(&self) -> ObjectSettings {
        ObjectSettings {
            sse: self.sse,
            sse_kms_key_id: self.sse_kms_key_id.clone(),
            storage_class: self.storage_class.clone(),
        }
    }

    fn retention(&self) -> Option<Retention> {
        let mode = self.object_lock_mode;
        self.object_lock.map(|period| Retention { mode, period })
    }

    /// The configured storage settings for `location`; `None` if `--storage-provider` is given.
    fn configured<'a>(
        &self,
        context: &'a Context,
        location: &Location,
    ) -> Option<&'a rekindle_config::Store> {
        let cluster = context.cluster().filter(|_| self.storage_provider.is_none())?;
        cluster.store_of(&location.to_string())
    }

    /// The settings for the second location of a two-location command. The settings for new objects
    /// apply only to the location that is written to.
    pub(crate) fn for_second(&self, other: &OtherStorageOptions) -> Self {
        let OtherStorageOptions { other_endpoint_url, other_region, other_store_ca } = other;
        let inherited = self.endpoint_url.clone().filter(|_| !other_has_endpoint_variable());
        Self {
            endpoint_url: other_endpoint_url.clone().or(inherited),
            region: other_region.clone().or_else(|| self.region.clone()),
            store_ca: other_store_ca.clone().or_else(|| self.store_ca.clone()),
            role: LocationRole::Second,
            ..self.clone()
        }
    }

    /// The settings for the first location of a two-location command.
    pub(crate) fn for_first(&self) -> Self {
        Self { role: LocationRole::First, ..self.clone() }
    }

    /// The same settings without those for new objects, for a location that is only read.
    pub(crate) fn read_only(self) -> Self {
        Self { object_lock: None, sse: None, sse_kms_key_id: None, storage_class: None, ..self }
    }

    /// The same settings for a command that reads an archive. See [`Store::with_read_cache`].
    pub(crate) fn with_read_cache(&self) -> Self {
        Self { has_read_cache: true, ..self.clone() }
    }

    /// The same settings without `--old-versions`, for a location that is written to.
    pub(crate) fn current_versions(self) -> Self {
        Self { old_versions: false, versions_before: None, ..self }
    }

    fn options(&self, mut variables: BTreeMap<String, String>) -> Result<StoreOptions, Failure> {
        if self.role == LocationRole::Second {
            variables = second_location_vars(variables);
        }
        let trusted = credentials::load_into(&mut variables)?;
        let mut endpoint_url = self.endpoint_url.clone();
        let mut region = self.region.clone();
        let prefix = self.provider()?.and_then(|provider| provider.env_prefix);
        if let Some(prefix) = prefix {
            let variable = |name: &str| variables.get(&format!("{prefix}{name}")).cloned();
            let disable_ssl = variable("DISABLE_SSL").is_some_and(|value| value == "true");
            endpoint_url = endpoint_url.or_else(|| {
                variable("ENDPOINT").map(|endpoint| with_scheme(&endpoint, disable_ssl))
            });
            region = region.or_else(|| variable("REGION")).or(Some(FALLBACK_REGION.to_owned()));
            // Use only this provider's credentials: those for another service must not be sent to
            // it. Without `HOME`, the profiles in `~/.aws` are not read.
            let theirs = ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY"]
                .map(|name| (format!("AWS_{name}"), variable(name)));
            variables.retain(|name, _| {
                name == "AWS_EC2_METADATA_DISABLED" || !name.starts_with("AWS_") && name != "HOME"
            });
            let theirs = theirs.into_iter().filter_map(|(name, value)| Some((name, value?)));
            variables.extend(theirs);
        }
        let bundle = variables.get("AWS_CA_BUNDLE").filter(|_| trusted.is_none());
        let ca = self.store_ca.clone().or_else(|| bundle.map(PathBuf::from));
        let ca = ca.map(|path| read_ca(&path)).transpose()?;
        Ok(StoreOptions {
            endpoint_url,
            region,
            virtual_host_style: self.virtual_host_style,
            ca: ca.or(trusted.map(CaBundle::from)),
            skip_tls_verify: false,
            bandwidth: self.bandwidth,
            retention: self.retention(),
            new_objects: self.new_objects(),
            variables,
            ..StoreOptions::default()
        })
    }
}

/// Builds storage options from configured settings and the environment `variables`.
fn configured_options(
    store: &rekindle_config::Store,
    variables: BTreeMap<String, String>,
) -> Result<StoreOptions, Failure> {
    let mut options = store.options(variables).map_err(Failure::usage)?;
    let trusted = credentials::load_into(&mut options.variables)?;
    options.ca = options.ca.or(trusted.map(CaBundle::from));
    Ok(options)
}

/// Opens the storage at `location` with configured settings.
pub fn open_configured(
    store: &rekindle_config::Store,
    location: &Location,
) -> Result<Store, Failure> {
    let mut variables = env_vars();
    credentials::retain_provider(location, &mut variables);
    Ok(Store::open(location, &configured_options(store, variables)?)?)
}

/// Fails unless the file or object at `place` exists, and returns the size of a file. A refusal counts
/// as success, because a host that only saves snapshots needs no permission to read them.
pub fn find_configured_object(
    store: &rekindle_config::Store,
    place: &str,
) -> Result<Option<u64>, Failure> {
    let location = Location::parse(place)?;
    if let Location::Directory(path) = &location {
        let found =
            std::fs::metadata(path).map_err(|error| Failure::io("reading", path, &error))?;
        return Ok(Some(found.len()));
    }
    let Some((folder, name)) = location.split_object() else { return Ok(None) };
    match open_configured(store, &folder)?.modified(&name) {
        Err(error) if error.kind != rekindle_archive::StoreErrorKind::Denied => Err(error.into()),
        _ => Ok(None),
    }
}

fn read_ca(path: &Path) -> Result<CaBundle, Failure> {
    CaBundle::read(path).map_err(|error| Failure::io("reading", path, &error))
}

/// All environment variables whose name and value are valid UTF-8.
pub(crate) fn env_vars() -> BTreeMap<String, String> {
    let variables = std::env::vars_os();
    variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Prefix of the environment variables for the second storage location of a command that has two.
const OTHER_PREFIX: &str = "REKINDLE_OTHER_";

/// Whether the environment sets a separate endpoint for the second location.
fn other_has_endpoint_variable() -> bool {
    let names = Provider::ALL.into_iter().flat_map(endpoint_variables);
    names.chain(&["AZURE_STORAGE_CONNECTION_STRING"]).any(|name| {
        std::env::var_os(format!("{OTHER_PREFIX}{name}")).is_some_and(|url| !url.is_empty())
    })
}

/// The variables for the second location. If any variable of a provider has the [`OTHER_PREFIX`] prefix,
/// all unprefixed variables of that provider are dropped, except those that say where to find its profile.
fn second_location_vars(mut variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = variables.iter().filter_map(|(name, value)| {
        Some((name.strip_prefix(OTHER_PREFIX)?.to_owned(), value.clone()))
    });
    let own: Vec<_> = own.collect();
    let provider = |name: &str| name.split_once('_').map(|(provider, _)| provider.to_owned());
    let providers: BTreeSet<_> = own.iter().filter_map(|(name, _)| provider(name)).collect();
    let has_profile = own.iter().any(|(name, _)| name == "AWS_PROFILE");
    let is_shared = |name: &str| match name {
        "AWS_CONFIG_FILE" | "AWS_SHARED_CREDENTIALS_FILE" => has_profile,
        name => name == "AWS_EC2_METADATA_DISABLED",
    };
    variables.retain(|name, _| {
        is_shared(name) || provider(name).is_none_or(|it| !providers.contains(&it))
    });
    variables.extend(own);
    variables
}

/// Adds a URL scheme if `endpoint` has none. etcdbrctl accepts both host names and URLs.
fn with_scheme(endpoint: &str, plain: bool) -> String {
    match (endpoint.contains("://"), plain) {
        (true, _) => endpoint.to_owned(),
        (false, true) => format!("http://{endpoint}"),
        (false, false) => format!("https://{endpoint}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::exit::Code;

    fn flags(provider: &str, container: Option<&str>, prefix: Option<&str>) -> StorageOptions {
        StorageOptions {
            storage_provider: Some(provider.to_owned()),
            store_container: container.map(str::to_owned),
            store_prefix: prefix.map(str::to_owned),
            ..StorageOptions::default()
        }
    }

    #[test]
    fn second_location_has_its_own_credentials() {
        let variables = |all: &[(&str, &str)]| -> BTreeMap<_, _> {
            all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let mine = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SESSION_TOKEN", "t"), ("AZURE_X", "x")];
        let args = StorageOptions { region: Some("r".to_owned()), ..StorageOptions::default() };
        let other = args.for_second(&OtherStorageOptions::default());
        let both = |args: &StorageOptions, of| args.options(variables(of)).unwrap();
        assert_eq!(
            both(&other, &mine).variables,
            variables(&mine),
            "variables are shared unless overridden"
        );
        assert_eq!(both(&other, &mine).region.as_deref(), Some("r"));
        let theirs = [&mine[..], &[("REKINDLE_OTHER_AWS_ACCESS_KEY_ID", "b")]].concat();
        let options = both(&other, &theirs);
        assert_eq!(options.variables["AWS_ACCESS_KEY_ID"], "b");
        assert!(
            !options.variables.contains_key("AWS_SESSION_TOKEN"),
            "the token belongs to the first location"
        );
        assert_eq!(options.variables["AZURE_X"], "x");
        assert_eq!(both(&args, &theirs).variables["AWS_ACCESS_KEY_ID"], "a");
        let profile = [mine[0], ("AWS_CONFIG_FILE", "/c"), ("REKINDLE_OTHER_AWS_PROFILE", "p")];
        let options = both(&other, &profile);
        assert_eq!(options.variables["AWS_CONFIG_FILE"], "/c");
        assert!(!options.variables.contains_key("AWS_ACCESS_KEY_ID"));
    }

    #[test]
    fn etcdbrctl_flags_resolve_to_same_locations() {
        let location =
            |args: &StorageOptions, named| args.location_with_env(named, &|_| None).unwrap();
        let s3 = flags("S3", Some("bucket"), Some("etcd/main/"));
        assert_eq!(location(&s3, None), "s3://bucket/etcd/main");
        assert_eq!(location(&s3, Some("%Y.db")), "s3://bucket/etcd/main/%Y.db");
        assert_eq!(location(&flags("GCS", Some("b"), None), None), "gs://b");
        assert_eq!(location(&flags("ABS", Some("c"), Some("p")), None), "az://c/p");
        assert_eq!(location(&flags("Local", Some("/d/"), Some("p")), None), "/d/p");
        assert_eq!(location(&StorageOptions::default(), Some("x")), "x");
        let env = |name: &str| (name == "STORAGE_CONTAINER").then(|| "b".to_owned());
        let ecs = flags("ECS", None, Some("p"));
        assert_eq!(ecs.location_with_env(None, &env).unwrap(), "s3://b/p");

        let refused = |args: &StorageOptions, named| {
            let failure = args.location_with_env(named, &|_| None).unwrap_err();
            assert_eq!(failure.code, Code::Usage);
            assert!(failure.remedy.is_some());
        };
        refused(&s3, Some("s3://other/x"));
        refused(&s3.for_first(), Some("x"));
        refused(&s3.for_second(&OtherStorageOptions::default()), Some("x"));
        refused(&ecs, None);
        refused(&flags("Swift", Some("c"), None), None);
        refused(&StorageOptions { storage_provider: None, ..s3 }, None);
        refused(&StorageOptions::default(), None);
    }

    #[test]
    fn credentials_are_not_sent_to_another_store() {
        let variables = [
            ("ECS_ENDPOINT", "ecs:9021"),
            ("ECS_ACCESS_KEY_ID", "id"),
            ("ECS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", "of amazon"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = BTreeMap::from(variables);
        let options = flags("ECS", None, None).options(variables.clone()).unwrap();
        assert_eq!(options.endpoint_url.as_deref(), Some("https://ecs:9021"));
        assert_eq!(options.variables["AWS_SECRET_ACCESS_KEY"], "secret");
        assert!(!options.variables.contains_key("AWS_SESSION_TOKEN"));
        let options = StorageOptions::default().options(variables).unwrap();
        assert_eq!((options.endpoint_url, options.region), (None, None));
        assert!(options.variables.contains_key("AWS_SESSION_TOKEN"));
    }
}
