//! The kinds of program that can stand between a supervisor and etcd.

/// Programs that run a script.
pub const SHELLS: [&str; 5] = ["ash", "bash", "dash", "sh", "zsh"];
/// Programs that execute the rest of their command line unchanged.
pub const LAUNCHERS: [&str; 8] =
    ["chrt", "ionice", "nice", "nohup", "numactl", "prlimit", "setpriv", "taskset"];
/// Programs that start etcd in a container, which has its own paths and variables.
pub const RUNTIMES: [&str; 4] = ["ctr", "docker", "nerdctl", "podman"];
/// Commands that do not affect etcd's settings.
pub const HARMLESS: [&str; 10] =
    [":", "chmod", "chown", "echo", "logger", "mkdir", "sleep", "true", "ulimit", "umask"];
/// etcd's subcommands that start a proxy instead of a member.
pub const PROXY_COMMANDS: [&str; 2] = ["gateway", "grpc-proxy"];

/// The last component of a path.
pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
