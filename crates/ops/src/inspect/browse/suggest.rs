//! Builds suggested commands that read the same source as the running command.

use super::objects::KubernetesOptions;
use crate::runtime::context::Context;
use crate::runtime::options::StorageOptions;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::suggestion::Suggestion;
use std::fmt::Display;
use std::path::PathBuf;

/// The source argument of the running command, and the flags that are needed to read it.
pub(crate) struct SourceCommands {
    /// The source as it was given.
    pub source: PathBuf,
    /// Object storage settings.
    pub store: StorageOptions,
    /// How objects are decoded.
    pub kubernetes: KubernetesOptions,
    /// The context, which supplies the access flags.
    pub context: Context,
}

impl SourceCommands {
    /// Adds the flags that open the source, without credentials.
    pub(crate) fn with_access(&self, command: ShellCommand) -> ShellCommand {
        // These flags are part of the source's location.
        let command = command
            .optional_flag("--storage-provider", self.store.storage_provider.as_ref())
            .optional_flag("--store-container", self.store.store_container.as_ref())
            .optional_flag("--store-prefix", self.store.store_prefix.as_ref());
        self.context.suggest(command)
    }

    /// Adds the flags that open the source and decode its objects.
    pub(crate) fn with_decoding(&self, command: ShellCommand) -> ShellCommand {
        let KubernetesOptions { etcd_prefix, encryption_config, .. } = &self.kubernetes;
        self.with_access(command)
            .optional_flag("--etcd-prefix", etcd_prefix.as_ref())
            .optional_flag("--encryption-config", encryption_config.as_ref().map(|it| it.display()))
    }

    /// The command that lists the keys of the source.
    pub(crate) fn list_keys(&self) -> Suggestion {
        let keys = ShellCommand::rekindle("keys").location(self.source.display());
        self.with_access(keys).purpose("list the keys")
    }
}

/// Adds a key as the last argument. A key that starts with a dash follows `--`.
pub fn with_key(command: ShellCommand, key: impl Display) -> ShellCommand {
    let key = key.to_string();
    command.args(key.starts_with('-').then_some("--")).arg(key)
}
