//! Adds an archive to the text of a configuration, and keeps everything else as the user wrote it. Pure.

use rekindle_config::Config;

/// The keys of an archive that belong to its location. The new archive takes all others from the first.
const OWN_KEYS: [&str; 6] = ["name", "url", "place", "storage", "store", "fingerprint"];

/// `text` with a last archive in `cluster`. `entry` has the lines of its [`OWN_KEYS`], without indentation.
/// Returns `None` unless the result differs from `text` in exactly that archive.
pub(super) fn add_archive(text: &str, cluster: &str, entry: &str) -> Option<String> {
    let lines: Vec<&str> = text.lines().collect();
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let starts = (0..lines.len()).filter(|index| key_of(lines[*index]) == Some("archives"));
    let mut edits = starts.filter_map(|start| {
        let (end, item) = new_item(&lines, start, entry)?;
        let edited = lines[..end].iter().copied().chain(item.lines()).chain(lines[end..].to_vec());
        Some(edited.flat_map(|line| [line, line_end]).collect::<String>())
    });
    let before = Config::parse(text).ok()?;
    edits.find(|edited| Config::parse(edited).is_ok_and(|it| only_adds(&before, it, cluster)))
}

/// The new item for the list that follows the line `start`, and the line before which it belongs.
fn new_item(lines: &[&str], start: usize, entry: &str) -> Option<(usize, String)> {
    let mut content =
        (start + 1..lines.len()).filter(|index| !is_comment(lines[*index])).peekable();
    let first = *content.peek()?;
    let dash = indentation(lines[first]);
    let after_dash = lines[first].get(dash..)?.strip_prefix('-')?;
    let column = dash + 1 + indentation(after_dash);
    let is_item = |line: &str| indentation(line) == dash && line.trim_start().starts_with('-');
    let is_inside = |index: &usize| indentation(lines[*index]) > dash || is_item(lines[*index]);
    let block: Vec<usize> = content.take_while(is_inside).collect();
    let of_first = block.iter().take_while(|index| **index == first || !is_item(lines[**index]));

    let mut item: Vec<String> = entry.lines().map(str::to_owned).collect();
    let mut is_shared = false;
    for line in of_first.filter_map(|index| lines[*index].get(column..)) {
        if !line.starts_with([' ', '-']) {
            is_shared = !OWN_KEYS.contains(&key_of(line)?);
        }
        item.extend(is_shared.then(|| line.to_owned()));
    }
    let indent = |(number, line): (usize, &String)| {
        let sign = if number == 0 { "-" } else { "" };
        format!("{:dash$}{sign:width$}{line}\n", "", width = column - dash)
    };
    Some((block.last()? + 1, item.iter().enumerate().map(indent).collect()))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn is_comment(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

fn key_of(line: &str) -> Option<&str> {
    Some(line.trim_start_matches([' ', '-']).split_once(':')?.0.trim_end())
}

/// Whether `after` has one more archive in `cluster`, with the jobs and keys of the first, and no other change.
fn only_adds(before: &Config, mut after: Config, cluster: &str) -> bool {
    let cluster = after.clusters.iter_mut().find(|it| it.name == cluster);
    let is_like_first = cluster.and_then(|cluster| {
        let (added, first) = (cluster.archives.pop()?, cluster.archives.first()?.clone());
        let rekindle_config::Archive { name, place, store, fingerprint, .. } = first.clone();
        Some(rekindle_config::Archive { name, place, store, fingerprint, ..added } == first)
    });
    is_like_first == Some(true) && after == *before
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &str = "name: second\nurl: /two\n";

    #[test]
    fn adds_a_last_archive_with_the_settings_of_the_first() {
        let head = "# Mine.\nclusters:\n  - name: other\n    endpoints: [h:1]\n    archives:\n      \
                    - url: /zero\n  - name: a\n    endpoints: [h:1]\n    archives: # All.\n      \
                    - url: s3://one\n        storage:\n          region: r\n        # The key.\n        \
                    identityFiles:\n        - /key\n        verify: {}\n";
        let added = "      - name: second\n        url: /two\n        identityFiles:\n        \
                     - /key\n        verify: {}\n";
        let tail = "\n    # Later.\n    capture: {flushInterval: 2s}\n";
        for line_end in ["\n", "\r\n"] {
            let text = |parts: &[&str]| parts.concat().replace('\n', line_end);
            let edited = add_archive(&text(&[head, tail]), "a", ENTRY);
            assert_eq!(edited, Some(text(&[head, added, tail])));
        }
    }

    #[test]
    fn leaves_a_list_on_one_line_alone() {
        for archives in [" [{url: /one}]", "\n  - {url: /one, verify: {}}"] {
            let text = format!("clusters:\n- name: a\n  endpoints: [h:1]\n  archives:{archives}\n");
            assert_eq!(add_archive(&text, "a", ENTRY), None);
        }
    }
}
