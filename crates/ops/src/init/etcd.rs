//! Turns the etcd connection of the command line into configuration keys and a password file.

use super::config_file::{YamlEntries, file_reference, quote, quote_path};
use super::files::PlannedFile;
use super::paths::{SetupPaths, absolute};
use crate::access::cluster::{self, ResolvedConnection};
use crate::context::Context;
use crate::error::Failure;
use crate::options::ConnectOptions;
use rekindle_client::Client;
use std::path::PathBuf;

/// How the agent will connect to etcd.
pub(super) struct EtcdSetup {
    pub client: Client,
    pub entries: YamlEntries,
    pub password: Option<PlannedFile>,
    pub manifest: Option<PathBuf>,
    /// The manifest and certificates that the agent must be able to read.
    pub inputs: Vec<PathBuf>,
}

pub(super) fn resolve(
    context: &Context,
    options: &ConnectOptions,
    paths: &SetupPaths,
) -> Result<EtcdSetup, Failure> {
    let ResolvedConnection { config, manifest_path: manifest, from_manifest } =
        cluster::resolve(context, options)?;
    let tls = config.tls.clone().unwrap_or_default();
    if tls.insecure_skip_verify {
        return Err(Failure::usage("the agent does not support --insecure-skip-tls-verify")
            .remedy("pass --cacert with the CA that signed etcd's certificate"));
    }
    let client = Client::new(config.clone())?;
    let manifest = manifest.as_deref().map(absolute).transpose()?;
    let (mut entries, mut inputs) = (YamlEntries::new(), Vec::from_iter(manifest.clone()));
    entries.extend(manifest.iter().map(|path| ("manifest".to_owned(), quote_path(path))));
    // Values that the manifest provides are left out, so that the agent follows changes to it.
    if from_manifest.as_ref().is_none_or(|it| it.endpoints != config.endpoints) {
        let urls = client.members().iter().map(|member| quote(&member.endpoint().to_string()));
        entries
            .push(("endpoints".to_owned(), format!("[{}]", urls.collect::<Vec<_>>().join(", "))));
    }
    let listed = from_manifest.and_then(|it| it.tls).unwrap_or_default();
    let is_own_pair = (&tls.cert, &tls.key) != (&listed.cert, &listed.key);
    for (key, path, is_own) in [
        ("cacert", &tls.ca_cert, tls.ca_cert != listed.ca_cert),
        ("cert", &tls.cert, is_own_pair),
        ("key", &tls.key, is_own_pair),
    ] {
        let Some(path) = path.as_deref().map(absolute).transpose()? else { continue };
        if is_own {
            entries.push((key.to_owned(), quote_path(&path)));
        }
        inputs.push(path);
    }
    let mut password = None;
    if let Some(credentials) = &config.credentials {
        let path = paths.keys.join("etcd-password");
        entries.push(("user".to_owned(), quote(credentials.user())));
        entries.push(("password".to_owned(), file_reference(&path)));
        password = Some(PlannedFile::secret(path, "etcd password", credentials.password())?);
    }
    Ok(EtcdSetup { client, entries, password, manifest, inputs })
}
