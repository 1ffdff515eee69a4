//! Shell quoting and PATH lookup.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Quotes one argument for a POSIX shell. An argument that needs no quotes is returned unchanged.
pub fn shell_quote(argument: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=:/.,@%+".contains(c);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

/// The first executable file with this name in the directories of `PATH`.
pub fn find_in_path(name: &Path) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    let mut paths = std::env::split_paths(&directories).map(|directory| directory.join(name));
    paths.find(|path| is_executable(path))
}

/// Whether the path is a regular file with an execute permission.
pub fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_argument_back() {
        let shell = find_in_path(Path::new("sh")).unwrap();
        for argument in ["", "plain", "a b", "it's", "$(id) `id` \"x\" \\ *", "line\nbreak"] {
            let script = format!("printf '[%s]' {}", shell_quote(argument));
            let output = std::process::Command::new(&shell).args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, format!("[{argument}]").as_bytes());
        }
    }
}
