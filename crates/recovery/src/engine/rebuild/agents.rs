//! Decides which settings and secrets the agents of the new hosts get. Pure.

use super::Plan;
use super::checks::Checks;
use super::files::Tree;
use super::survivors::Survivors;
use rekindle_archive::{Identity, Location};
use rekindle_config::{Archive, Cluster};
use rekindle_ops::backup::host_files::OldHost;
use rekindle_ops::backup::init::{DEFAULT_CONFIG_PATH, agent_inputs};
use std::path::{Path, PathBuf};

/// Where `init` expects the agent's key.
const KEY_PATH: &str = "/etc/rekindle/identity.txt";
/// The variables of a credential that expires.
const TEMPORARY: [&str; 3] = ["AWS_SESSION_TOKEN", "GOOGLE_BEARER_TOKEN", "AZURE_STORAGE_TOKEN"];

/// The files and archive directories that the host's agent used.
pub(super) fn paths(host: &OldHost) -> Vec<PathBuf> {
    let Some(config) = host.agent_settings() else { return Vec::new() };
    let directory = |archive: &Archive| match Location::parse(&archive.place) {
        Ok(Location::Directory(path)) => Some(path),
        _ => None,
    };
    let directories =
        config.clusters.iter().flat_map(|cluster| &cluster.archives).filter_map(directory);
    agent_inputs(&config).into_iter().map(Path::to_owned).chain(directories).collect()
}

impl Plan<'_> {
    /// The old settings of the rebuilt cluster.
    pub(super) fn agent_cluster(&self) -> Option<Cluster> {
        self.survey.hosts.iter().find_map(|new| self.cluster_on(self.survey.old_host(new)))
    }

    fn cluster_on(&self, host: &OldHost) -> Option<Cluster> {
        host.agent_settings()?
            .clusters
            .into_iter()
            .min_by_key(|it| it.archive(&self.survey.old.location).is_none())
    }

    /// Whether the agents' settings reach etcd as soon as they are written. etcd's own files may be no client's.
    pub(super) fn agents_have_client_certificate(&self) -> bool {
        let mut configs = self
            .survey
            .hosts
            .iter()
            .map(|new| self.survey.old_host(new))
            .filter_map(|old| Some((old, old.agent_settings()?)))
            .peekable();
        configs.peek().is_some()
            && self.moves.0.is_empty()
            && configs.all(|(old, config)| match &*config.clusters {
                [
                    Cluster {
                        cacert: Some(ca), cert: Some(cert), key: Some(key), user: None, ..
                    },
                ] => [ca, cert, key].iter().all(|path| old.has(path)),
                _ => false,
            })
    }

    /// Where the host gets the new key. An agent that had no private key gets none, and a replacement creates none.
    pub(super) fn key_path(&self, checks: Checks<'_>) -> Option<PathBuf> {
        let old = &self.survey.old;
        let path = match self.cluster_on(self.survey.old_host(checks.new)) {
            Some(cluster) => cluster
                .archive(&old.location)
                .or(cluster.archives.first())?
                .identities
                .first()
                .cloned(),
            // `init` needs a key of an existing archive.
            None => (self.agent_cluster().is_none() && !old.site.objects.has_operator)
                .then(|| KEY_PATH.into()),
        };
        path.filter(|path| old.is_encrypted && path.is_absolute() && self.lost().is_none())
    }

    /// A sentence if the new key would take the place of one that this command reads.
    pub(super) fn replaced_identity(&self, checks: Checks<'_>) -> Option<String> {
        let path = self.key_path(checks).filter(|_| checks.new.host.is_local())?;
        self.survey.identities.contains(&path).then(|| {
            format!(
                "the agent's new key will replace {}. Move that file, and give its new path to --identity",
                path.display()
            )
        })
    }

    /// The files of the agent's secrets that this host has, with their values.
    fn shared_secrets<'a>(
        &self,
        checks: Checks<'_>,
        left: &'a Survivors,
    ) -> Vec<(PathBuf, &'a str)> {
        let old = self.survey.old_host(checks.new);
        let Some(config) = old.agent_settings() else { return Vec::new() };
        let archive = config.clusters.iter().find_map(|it| it.archive(&self.survey.old.location));
        let value = |path: &Path| {
            let is_identity =
                archive.is_some_and(|it| it.identities.first().is_some_and(|it| it == path));
            let source = left.identity.as_deref().filter(|_| is_identity).unwrap_or(path);
            let is_wanted = path.is_absolute() && !checks.new.facts.existing.contains(path);
            Some((path.to_owned(), &**left.secrets.get(source).filter(|_| is_wanted)?))
        };
        config.secret_files().into_iter().filter_map(value).collect()
    }

    /// The files of the secrets that this command has, with their values.
    pub(super) fn credentials(&self, checks: Checks<'_>) -> Vec<(PathBuf, &str)> {
        if let Some(left) = &self.survey.survivors {
            return self.shared_secrets(checks, left);
        }
        let own = &self.survey.credentials;
        let cluster = self.cluster_on(self.survey.old_host(checks.new));
        let archive =
            cluster.as_ref().and_then(|cluster| cluster.archive(&self.survey.old.location));
        let variables = archive.iter().flat_map(|archive| &archive.store.variables);
        let known = variables
            .filter_map(|(name, secret)| Some((secret.file()?.to_owned(), &**own.get(name)?)));
        let is_temporary =
            TEMPORARY.iter().any(|name| own.get(*name).is_some_and(|it| !it.is_empty()));
        let is_wanted = |(path, value): &(PathBuf, &str)| {
            !is_temporary
                && path.is_absolute()
                && !value.contains('\n')
                && !checks.new.facts.existing.contains(path)
        };
        known.filter(is_wanted).collect()
    }

    /// What the host's agent used, and will lack.
    pub(super) fn unsaved_agent_files(&self, checks: Checks<'_>) -> Vec<PathBuf> {
        let old = self.survey.old_host(checks.new);
        let mut given: Vec<_> =
            self.credentials(checks).into_iter().map(|(path, _)| path).collect();
        given.extend(self.key_path(checks));
        let is_missing = |path: &PathBuf| {
            !old.has(path) && !given.contains(path) && !checks.new.facts.existing.contains(path)
        };
        paths(old).into_iter().filter(is_missing).collect()
    }

    /// Returns whether the host gets `key`.
    pub(super) fn add_agent_files(
        &self,
        tree: &mut Tree<'_>,
        checks: Checks<'_>,
        key: &Identity,
    ) -> bool {
        if let Some(text) = self.survey.old_host(checks.new).read(DEFAULT_CONFIG_PATH) {
            tree.put(
                DEFAULT_CONFIG_PATH.as_ref(),
                0o644,
                &self.with_new_names(&self.moves.apply(&text)),
            );
        }
        for (path, value) in self.credentials(checks) {
            tree.put(&path, 0o600, &format!("{value}\n"));
        }
        self.key_path(checks).inspect(|path| tree.put(path, 0o600, &key.file_text())).is_some()
    }

    /// Renames the members and hosts in an agent's configuration. Only kubeadm's members get new names.
    fn with_new_names(&self, text: &str) -> String {
        let new_name = |word: &str| {
            let is_renamed = |checks: &Checks<'_>| {
                let old = self.survey.old_host(checks.new);
                self.kubeadm.is_some()
                    && old.node_name() != checks.place.name
                    && [old.name(), &old.member.name].contains(&word)
            };
            self.checks().find(is_renamed).map(|checks| checks.place.name.clone())
        };
        let is_separator = |letter: char| " \n,{}\"'".contains(letter);
        let mut changed = String::new();
        for part in text.split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            let field = changed.trim_end_matches([' ', '"', '\'']);
            match new_name(word).filter(|_| field.ends_with("name:") || field.ends_with("host:")) {
                Some(name) => changed += &part.replacen(word, &name, 1),
                None => changed += part,
            }
        }
        changed
    }
}
