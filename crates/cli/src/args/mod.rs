//! Flags that only the `rekindle` binary reads. The workflows define their own in their options.

use crate::output::Format;
use clap::{Args as ClapArgs, ValueEnum};
use rekindle_ops::access::cluster::{EnvLookup, etcdctl_var};

#[derive(Debug, ClapArgs)]
pub(crate) struct OutputArgs {
    /// Output format [default: ETCDCTL_WRITE_OUT, else table]
    #[arg(
        short = 'w',
        long = "write-out",
        value_enum,
        value_name = "FORMAT",
        help_heading = "Output"
    )]
    pub format: Option<Format>,
}

impl OutputArgs {
    /// The format from the flag or the environment. A format in the environment that only etcdctl
    /// has is ignored.
    pub(crate) fn format(&self) -> Format {
        self.format_or(Format::default())
    }

    /// [`OutputArgs::format`] with another default.
    pub(crate) fn format_or(&self, default: Format) -> Format {
        self.format_with_env(&rekindle_ops::access::cluster::env_var).unwrap_or(default)
    }

    fn format_with_env(&self, env: EnvLookup<'_>) -> Option<Format> {
        let named = || Format::from_str(&etcdctl_var(env, "WRITE_OUT")?, false).ok();
        self.format.or_else(named)
    }
}

/// The variables that [`crate::ops::access::cluster`] reads.
pub(crate) const ENVIRONMENT_HELP: &str = "Environment variables, used if the flag is not given: ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, \
     ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER, ETCDCTL_PASSWORD, ETCDCTL_INSECURE_SKIP_TLS_VERIFY, \
     ETCDCTL_DIAL_TIMEOUT, ETCDCTL_COMMAND_TIMEOUT, ETCDCTL_STALL_TIMEOUT, \
     ETCDCTL_KEEPALIVE_TIME, ETCDCTL_KEEPALIVE_TIMEOUT, ETCDCTL_WRITE_OUT. The same names with \
     the prefix REKINDLE_ take precedence.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_falls_back_to_environment() {
        let format = |flag: Option<Format>, value: &str| {
            let env = |name: &str| (name == "ETCDCTL_WRITE_OUT").then(|| value.to_owned());
            OutputArgs { format: flag }.format_with_env(&env).unwrap_or_default()
        };
        assert_eq!(format(None, "json"), Format::Json);
        assert_eq!(format(Some(Format::Fields), "json"), Format::Fields);
        // A format that only etcdctl has.
        assert_eq!(format(None, "protobuf"), Format::Table);
        assert_eq!(OutputArgs { format: None }.format_with_env(&|_| None), None);
    }
}
