//! Extracts the commands from the manual. Tests run them as written, so a wrong command fails a
//! test.

use std::fs;

use anyhow::{Context, Result, anyhow};
use xtask::checkout;

/// Example values that the manual uses for site-specific settings.
pub const CONFIG: &str = "/etc/rekindle/config.yaml";
pub const ARCHIVE: &str = "s3://bucket/etcd";
pub const EXAMPLE_TLS_FLAGS: &str = " --cacert ca.crt --cert client.crt --key client.key";
pub const TIME: &str = "2026-11-20T10:00:00Z";
/// The command with which a lane waits for a state of the cluster.
pub const CHECK: &str = "rekindle check --config /etc/rekindle/config.yaml";

/// Headings of docs/incident.md whose commands the lanes run.
pub const DIAGNOSE: &str = "Diagnose";
pub const UNDO: &str = "Undo the deletion";
pub const REVERT: &str = "Revert a change";
pub const EARLIER_TIME: &str = "Return the cluster to an earlier time";
pub const MEMBER_DOWN: &str = "A member is down";
pub const HOST_LOST: &str = "A host is lost";
pub const QUORUM_LOST: &str = "The quorum is lost";
pub const WILL_NOT_START: &str = "etcd will not start";
pub const ALL_HOSTS_GONE: &str = "All hosts are gone";
pub const ROLL_BACK: &str = "Roll back a recovery";

/// Headings of docs/restore-host.md.
pub const HOST_FILES: &str = "Restore the host's files";
pub const KUBELET_CERTIFICATE: &str = "Create the kubelet's certificate";
pub const HOST_DATA: &str = "Restore the data";
pub const KUBELET_ROTATION: &str = "Use the kubelet's rotated certificate";
pub const RESUME_BACKUPS: &str = "Resume backups";

/// Returns the commands of a section of docs/incident.md in order, with the `(from, to)`
/// replacements in `words` applied. Fails unless there are exactly `N`, so that a command that is
/// added to the section cannot go untested.
pub fn commands<const N: usize>(heading: &str, words: &[(&str, &str)]) -> Result<[String; N]> {
    section_commands("incident", heading, words)
}

/// Like [`commands`], for docs/restore-host.md.
pub fn by_hand<const N: usize>(heading: &str, words: &[(&str, &str)]) -> Result<[String; N]> {
    section_commands("restore-host", heading, words)
}

/// Like [`commands`], for all of docs/start.md.
pub fn getting_started(words: &[(&str, &str)]) -> Result<[String; 13]> {
    section_commands("start", "", words)
}

/// Like [`commands`], for the text of `docs/PAGE.md` from `heading` to the next heading. An empty
/// `heading` selects the whole page.
pub fn section_commands<const N: usize>(
    page: &str,
    heading: &str,
    words: &[(&str, &str)],
) -> Result<[String; N]> {
    let path = checkout::root().join(format!("docs/{page}.md"));
    let text =
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = match heading {
        "" => &*text,
        _ => {
            let found = text.split_once(&format!("# {heading}\n"));
            let (_, rest) = found.with_context(|| format!("{page}.md has no heading {heading}"))?;
            rest.split("\n##").next().unwrap_or(rest)
        }
    };
    let typed =
        |line: &str| words.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
    let all: Vec<_> = commands_in(text).map(typed).collect();
    let count = all.len();
    all.try_into().map_err(|_| anyhow!("{page}.md has {count} commands, but the test runs {N}"))
}

fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    let mut is_command = false;
    text.lines().filter(move |line| {
        let is_fence = line.starts_with("```");
        if is_fence {
            is_command = *line == "```sh";
        }
        is_command && !is_fence
    })
}

/// Replaces the word `ID` in a command with the recovery ID that the output `printed` reports.
pub fn of_recovery(line: &str, printed: &str) -> Result<String> {
    let id =
        printed.split_once("Recovery ID: ").and_then(|(_, rest)| rest.split_whitespace().next());
    let id = id.with_context(|| format!("the output has no recovery ID:\n{printed}"))?;
    let words = line.split(' ').map(|word| if word == "ID" { id } else { word });
    Ok(words.collect::<Vec<_>>().join(" "))
}

/// Returns the part of a command's output between the first `start` and the next `end`.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Result<&'a str> {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    Ok(found.with_context(|| format!("no text between `{start}` and `{end}` in:\n{text}"))?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_typed_is_a_command() {
        let page =
            "text\n```sh\none --a\ntwo\n```\n```text\nno\n```\n```\nno\n```\n```sh\nthree\n```\n";
        assert_eq!(commands_in(page).collect::<Vec<_>>(), ["one --a", "two", "three"]);
    }

    #[test]
    fn a_command_that_nobody_types_is_told_of() {
        let all = commands::<1>(UNDO, &[]).unwrap_err().to_string();
        assert!(all.ends_with(" commands, but the test runs 1"), "{all}");
    }

    #[test]
    fn the_lanes_know_every_command_of_the_guide() {
        assert!(getting_started(&[]).unwrap()[2].starts_with("rekindle init "));
    }

    #[test]
    fn the_recovery_id_is_filled_in() {
        let printed = "Recovery ID: r1\nverified\n";
        let line = of_recovery("x --resume ID --rollback", printed).unwrap();
        assert_eq!(line, "x --resume r1 --rollback");
        assert!(of_recovery("x", "nothing").is_err());
    }
}
