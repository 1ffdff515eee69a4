//! Finds messages that are wrong on a cluster of three members.

use std::collections::BTreeSet;

/// The size of the revision bump. The cluster never makes that many changes.
const BUMP: u64 = 1_000_000_000;

/// Describes each wrong line of a command's output.
pub fn faults(printed: &str, has_kubernetes: bool) -> Vec<String> {
    let has_recovered = printed.lines().any(|line| line.starts_with("Recovered in"));
    let fault = |line: &str| {
        let reason = if has_recovered && line.contains("restart kube-apiserver") {
            "advises to restart what it has restarted"
        } else if has_kubernetes && line.contains("such as APISIX") {
            "does not recognise the data of Kubernetes"
        } else if line.contains("lost") && counts_bump(line) {
            "counts the revision bump as lost revisions"
        } else if line.contains(" reachable") && line.contains(" of 4 ") {
            "counts a member twice"
        } else {
            return None;
        };
        Some(format!("{reason}: {}", line.trim()))
    };
    printed.lines().filter_map(fault).collect()
}

fn counts_bump(line: &str) -> bool {
    let words: Vec<_> = line.split_whitespace().collect();
    words.windows(2).any(|pair| {
        let count = pair[0].replace(',', "").parse::<u64>();
        pair[1] == "revisions" && count.is_ok_and(|count| count >= BUMP / 2)
    })
}

/// The suffixes, such as `.fenced-ID`, of the directories that the output names for old data.
pub fn fenced_suffixes(printed: &str) -> BTreeSet<&str> {
    let words = printed.split_whitespace();
    let suffixes = words.filter_map(|word| word.find(".fenced-").map(|start| &word[start..]));
    suffixes.map(|suffix| suffix.trim_end_matches(|c: char| !c.is_alphanumeric())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bump_is_not_a_loss() {
        assert_eq!(faults("  1000000005 revisions on cp3 will be lost", true).len(), 1);
        assert!(
            faults("  9 revisions on cp3 will be lost, up to revision 1000000516", true).is_empty()
        );
    }

    #[test]
    fn suffixes_end_before_punctuation() {
        let printed = "will move it to /var/lib/etcd.fenced-r-1, and start\nmoved to *.fenced-r-2.";
        assert_eq!(Vec::from_iter(fenced_suffixes(printed)), [".fenced-r-1", ".fenced-r-2"]);
    }
}
