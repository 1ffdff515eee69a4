//! Turns options back into command-line arguments.
//!
//! Each group of options lists its flags once, in [`ToArgs::write_args`]. The implementations
//! destructure their struct, so a new option does not compile until it is handled here.

use crate::access::key_files::is_pipe;
use crate::runtime::options::{
    ConnectOptions, MomentOptions, PointOptions, ReadKeyOptions, StorageOptions,
};
use rekindle_archive::{RetentionMode, ServerSideEncryption, UsersSource};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

/// Who receives the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// A person who pastes a suggested command. The arguments contain no secrets and no tuning,
    /// and their paths are absolute.
    Person,
    /// A process that this program starts, on this host or another.
    Child,
}

/// A group of options that can be passed on to another command.
pub trait ToArgs {
    /// Adds the flags of the options that are set.
    fn write_args(&self, args: &mut Arguments);

    /// The flags of the options that are set.
    fn to_args(&self, audience: Audience) -> Vec<OsString> {
        let mut args = Arguments::new(audience);
        self.write_args(&mut args);
        args.into_words()
    }

    /// The flags for a person, as text. Each word is one flag with its value.
    fn suggested_flags(&self) -> Vec<String> {
        let words = self.to_args(Audience::Person);
        words.iter().map(|word| word.to_string_lossy().into_owned()).collect()
    }
}

/// A command line under construction.
#[derive(Debug)]
pub struct Arguments {
    audience: Audience,
    words: Vec<OsString>,
}

impl Arguments {
    /// Starts an empty command line.
    pub fn new(audience: Audience) -> Self {
        Self { audience, words: Vec::new() }
    }

    /// The arguments that were added.
    pub fn into_words(self) -> Vec<OsString> {
        self.words
    }

    /// Adds one argument.
    pub fn arg(&mut self, argument: impl AsRef<OsStr>) -> &mut Self {
        self.words.push(argument.as_ref().to_owned());
        self
    }

    /// Adds the flags of a group of options.
    pub fn group(&mut self, options: &impl ToArgs) -> &mut Self {
        options.write_args(self);
        self
    }

    /// Adds a flag without a value, if it is set.
    pub fn switch(&mut self, flag: &str, is_set: bool) -> &mut Self {
        if is_set { self.arg(flag) } else { self }
    }

    /// Adds `FLAG=VALUE`. In this form, the value may start with a hyphen.
    pub fn flag(&mut self, flag: &str, value: impl AsRef<OsStr>) -> &mut Self {
        let mut word = OsString::from(format!("{flag}="));
        word.push(value);
        self.arg(word)
    }

    /// Adds a flag if it has a value.
    pub fn optional(&mut self, flag: &str, value: Option<impl ToString>) -> &mut Self {
        match value {
            Some(value) => self.flag(flag, value.to_string()),
            None => self,
        }
    }

    /// Adds a flag if it has a path.
    pub fn path(&mut self, flag: &str, path: Option<impl AsRef<Path>>) -> &mut Self {
        let Some(path) = path else { return self };
        match std::path::absolute(&path) {
            Ok(absolute) if self.audience == Audience::Person => self.flag(flag, absolute),
            _ => self.flag(flag, path.as_ref()),
        }
    }

    /// Adds a flag if it has a duration.
    pub fn duration(&mut self, flag: &str, duration: Option<Duration>) -> &mut Self {
        self.optional(flag, duration.map(|duration| format!("{}ms", duration.as_millis())))
    }

    /// Adds a flag if it has a URL. A person does not get a URL that may contain credentials.
    fn url(&mut self, flag: &str, url: Option<&str>) -> &mut Self {
        let is_person = self.audience == Audience::Person;
        self.optional(flag, url.filter(|url| !(is_person && url.contains('@'))))
    }
}

impl ToArgs for StorageOptions {
    fn write_args(&self, args: &mut Arguments) {
        let Self {
            endpoint_url,
            region,
            virtual_host_style,
            store_ca,
            bandwidth,
            object_lock,
            object_lock_mode,
            sse,
            sse_kms_key_id,
            storage_class,
            old_versions,
            versions_before,
            // These are part of the location, which the receiver gets as a path or URL.
            storage_provider: _,
            store_container: _,
            store_prefix: _,
            role: _,
            has_read_cache: _,
        } = self;
        args.url("--endpoint-url", endpoint_url.as_deref())
            .optional("--region", region.as_ref())
            .path("--store-cacert", store_ca.as_ref())
            .switch("--virtual-host-style", *virtual_host_style)
            .switch("--old-versions", *old_versions)
            .optional("--versions-before", *versions_before);
        if args.audience == Audience::Person {
            return;
        }
        let lock_mode = object_lock.map(|_| match object_lock_mode {
            RetentionMode::Governance => "governance",
            RetentionMode::Compliance => "compliance",
        });
        args.optional("--bandwidth", *bandwidth)
            .duration("--object-lock", *object_lock)
            .optional("--object-lock-mode", lock_mode)
            .optional("--sse", sse.map(ServerSideEncryption::as_str))
            .optional("--sse-kms-key-id", sse_kms_key_id.as_ref())
            .optional("--storage-class", storage_class.as_ref());
    }
}

impl ToArgs for ConnectOptions {
    fn write_args(&self, args: &mut Arguments) {
        let Self {
            endpoints,
            cacert,
            cert,
            key,
            user,
            insecure_skip_tls_verify,
            dial_timeout,
            command_timeout,
            stall_timeout,
            keepalive_time,
            keepalive_timeout,
            from_manifest,
            local_etcd,
            // A person is asked for the password. A child gets it in its environment.
            password: _,
            // These do not affect how a cluster is reached.
            cluster: _,
            insecure_transport: _,
            discovery_srv: _,
        } = self;
        args.path("--from-manifest", from_manifest.as_ref())
            .optional("--local-etcd", local_etcd.as_ref())
            .url("--endpoints", endpoints.as_deref())
            .path("--cacert", cacert.as_ref())
            .path("--cert", cert.as_ref())
            .path("--key", key.as_ref())
            .optional("--insecure-skip-tls-verify", *insecure_skip_tls_verify);
        if args.audience == Audience::Person {
            args.optional("--user", user.as_ref().and_then(|user| user.split(':').next()));
            return;
        }
        args.duration("--dial-timeout", *dial_timeout)
            .duration("--command-timeout", *command_timeout)
            .duration("--stall-timeout", *stall_timeout)
            .duration("--keepalive-time", *keepalive_time)
            .duration("--keepalive-timeout", *keepalive_timeout);
    }
}

impl ToArgs for ReadKeyOptions {
    fn write_args(&self, args: &mut Arguments) {
        let Self { identities, fingerprint } = self;
        for identity in identities {
            // A pipe is gone when the person runs the next command.
            if !(args.audience == Audience::Person && is_pipe(identity)) {
                args.path("--identity", Some(identity));
            }
        }
        args.optional("--fingerprint", *fingerprint);
    }
}

impl ToArgs for PointOptions {
    fn write_args(&self, args: &mut Arguments) {
        let Self { moment: MomentOptions { to_revision, to_time, latest }, timeline } = self;
        args.optional("--to-revision", to_revision.as_ref())
            .optional("--to-time", to_time.as_ref())
            .switch("--latest", *latest)
            .optional("--timeline", timeline.as_ref());
    }
}

impl ToArgs for Option<UsersSource> {
    fn write_args(&self, args: &mut Arguments) {
        let name = self.map(|source| match source {
            UsersSource::Point => "point",
            UsersSource::Latest => "latest",
        });
        args.optional("--accept-auth-from", name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};
    use std::fmt::Debug;

    fn parse<T: Args + FromArgMatches>(words: impl IntoIterator<Item = OsString>) -> T {
        let command = T::augment_args(Command::new("test").no_binary_name(true));
        T::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    fn parse_line<T: Args + FromArgMatches>(line: &str) -> T {
        parse(line.split_whitespace().map(OsString::from))
    }

    fn assert_round_trip<T: Args + FromArgMatches + ToArgs + Debug>(
        audience: Audience,
        line: &str,
    ) {
        let options: T = parse_line(line);
        let again: T = parse(options.to_args(audience));
        assert_eq!(format!("{again:?}"), format!("{options:?}"), "{audience:?}");
    }

    #[test]
    fn options_survive_the_round_trip() {
        let storage = "--endpoint-url http://s --region=-r --store-cacert /ca --virtual-host-style \
                       --versions-before 1h";
        let connect = "--endpoints e:1 --cacert /ca --cert /c --key /k --from-manifest=/m \
                       --insecure-skip-tls-verify=false";
        let keys = format!("--identity /a --identity /b --fingerprint {}", "ab".repeat(32));
        for audience in [Audience::Person, Audience::Child] {
            assert_round_trip::<StorageOptions>(audience, storage);
            assert_round_trip::<ConnectOptions>(audience, connect);
            assert_round_trip::<ConnectOptions>(audience, "--local-etcd=etcd.service");
            assert_round_trip::<PointOptions>(audience, "--to-time=-5m --timeline t");
            assert_round_trip::<ReadKeyOptions>(audience, &keys);
        }
        let audience = Audience::Child;
        assert_round_trip::<StorageOptions>(
            audience,
            "--bandwidth 5MiB --object-lock 3d --object-lock-mode governance --sse aws:kms \
                 --sse-kms-key-id k --storage-class c",
        );
        assert_round_trip::<ConnectOptions>(
            audience,
            "--dial-timeout 1s --command-timeout 2s --stall-timeout 3s --keepalive-time 4s \
                 --keepalive-timeout 5s",
        );
    }

    #[test]
    fn a_person_gets_no_secrets_and_absolute_paths() {
        let connect: ConnectOptions =
            parse_line("--user root:secret --password secret --endpoints u:secret@e --cacert ca");
        let cacert = std::env::current_dir().unwrap().join("ca");
        let expected = [format!("--cacert={}", cacert.display()), "--user=root".to_owned()];
        assert_eq!(connect.suggested_flags(), expected);
        let storage: StorageOptions = parse_line("--endpoint-url http://u:secret@s --region r");
        assert_eq!(storage.suggested_flags(), ["--region=r"]);
    }
}
