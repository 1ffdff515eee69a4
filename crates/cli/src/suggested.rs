//! Checks that the subcommands and flags that messages name exist.

use crate::command_line::definition;
use clap::Command;
use std::fs;
use std::path::{Path, PathBuf};

/// Flags of etcd and other programs that messages name.
const FOREIGN_FLAGS: &str = "--cipher-suites --config-file --decrypt --discovery-srv --enable-v2 \
     --force-new-cluster --from-file --from-literal --initial-cluster-state --max-request-bytes \
     --max-txn-ops --now --peer-urls --physical --backup --system --user-group --server-side \
     --etcd-expose-metrics --snapshot-count --etcd-snapshot-dir --profile --format --all-versions \
     --client-cert-auth --raw --control-plane --listen-peer-urls";
/// Test code, and the scripts for the tools of Kubernetes distributions.
const SKIPPED: [&str; 4] = ["tests", "tests.rs", "suggested.rs", "procedure"];

fn collect_sources(path: PathBuf, found: &mut Vec<PathBuf>) {
    if SKIPPED.iter().any(|name| path.ends_with(name)) {
        return;
    }
    match fs::read_dir(&path) {
        Ok(entries) => entries.for_each(|entry| collect_sources(entry.unwrap().path(), found)),
        Err(_) => found.extend(path.extension().is_some_and(|end| end == "rs").then_some(path)),
    }
}

/// The string literals in source code, with continued lines joined.
fn literals(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let code = code.replace("'\"'", "").replace("\\\\", "/").replace("\\\"", "'");
    let mut rest = code.as_str();
    while let Some((before, after)) = rest.split_once('"') {
        let is_comment = before.rsplit('\n').next().unwrap().contains("//");
        let Some((text, after)) = after.split_once(if is_comment { '\n' } else { '"' }) else {
            break;
        };
        if !is_comment {
            let joined: String = text.split("\\\n").map(str::trim_start).collect();
            found.push(joined.replace("\\n", "; "));
        }
        rest = after;
    }
    found
}

/// The flags in a text, with their dashes.
fn flags(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    words.filter(|word| {
        word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_lowercase))
    })
}

fn accepts(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|argument| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        argument.get_long().into_iter().chain(aliases).any(|name| Some(name) == flag.get(2..))
    })
}

fn exists(command: &Command, flag: &str) -> bool {
    accepts(command, flag) || command.get_subcommands().any(|command| exists(command, flag))
}

/// Checks the words after `rekindle`, up to the first word of ordinary text.
fn check_command(root: &Command, line: &str, is_certain: bool) -> Option<String> {
    let mut words = line.split_whitespace().peekable();
    let mut command = root;
    while let Some(subcommand) = words.peek().and_then(|word| command.find_subcommand(word)) {
        command = subcommand;
        words.next();
    }
    let is_text = |word: &str| word.starts_with(char::is_lowercase);
    if is_certain && command.has_subcommands() && words.peek().is_some_and(|word| is_text(word)) {
        return Some(format!("unknown subcommand: rekindle {line}"));
    }
    let mut is_value = false;
    for word in words {
        if is_text(word) && !is_value {
            break;
        }
        is_value = word.starts_with("--");
        if let Some(flag) = flags(word).find(|flag| !accepts(command, flag)) {
            return Some(format!("unknown flag {flag}: rekindle {line}"));
        }
    }
    None
}

/// The length of a call's arguments and of the method calls that are chained to it.
fn chain_length(code: &str) -> usize {
    let mut depth = 1;
    for (index, letter) in code.char_indices() {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        let next = code.get(index + 1..).unwrap_or_default().trim_start();
        if depth == 0 && letter == ')' && !next.starts_with('.') {
            return index;
        }
    }
    code.len()
}

fn check_source(root: &Command, code: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for text in literals(code).iter().filter(|text| text.contains(' ')) {
        let is_foreign = |flag: &str| FOREIGN_FLAGS.split_whitespace().any(|known| known == flag);
        let unknown = flags(text).filter(|flag| !exists(root, flag) && !is_foreign(flag));
        wrong.extend(unknown.map(|flag| format!("unknown flag {flag}: {text}")));
        for (index, name) in text.match_indices("rekindle ") {
            let (before, after) = (text.split_at(index).0, text.split_at(index + name.len()).1);
            if before.is_empty() || before.ends_with([' ', '`', '(']) {
                let line = after.split(['`', ',', ';', ')', '.', '|', '\n']).next().unwrap();
                wrong.extend(check_command(root, line, before.ends_with('`')));
            }
        }
    }
    for call in code.split("ShellCommand::rekindle(").skip(1).filter(|call| call.starts_with('"')) {
        let mut words = literals(call.split_at(chain_length(call)).0).into_iter();
        let subcommand = words.next().unwrap_or_default();
        let named: Vec<_> = words.filter(|word| word.starts_with("--")).collect();
        wrong.extend(check_command(root, &format!("{subcommand} {}", named.join(" ")), true));
    }
    wrong
}

fn built_definition() -> Command {
    let mut root = definition().disable_help_subcommand(false);
    root.build();
    // `--all` is removed before clap parses the arguments.
    root.mut_subcommand("help", |help| help.arg(clap::Arg::new("all").long("all")))
}

#[test]
fn messages_name_only_existing_subcommands_and_flags() {
    let mut sources = Vec::new();
    for name in
        ["agent", "archive", "cli", "client", "config", "datadir", "import", "ops", "recovery"]
    {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src");
        collect_sources(folder, &mut sources);
    }
    let (root, mut wrong) = (built_definition(), Vec::new());
    for path in &sources {
        let code = fs::read_to_string(path).unwrap();
        let faults = check_source(&root, code.split("#[cfg(test)]\nmod tests {").next().unwrap());
        wrong.extend(faults.iter().map(|fault| format!("{}: {fault}", path.display())));
    }
    assert!(wrong.is_empty() && sources.len() > 100, "{}", wrong.join("\n"));
}

#[test]
fn wrong_suggestions_are_found() {
    let root = built_definition();
    for (code, count) in [
        (r#""run `rekindle restore --data-dir d --rollback`, or add --deep""#, 0),
        (r#""add --no-such-flag""#, 1),
        (r#""run rekindle status FILE --rollback first""#, 1),
        (r#""run `rekindle archive mend`""#, 1),
        (r#"ShellCommand::rekindle("status").location(f(x)).flag("--rollback", y);"#, 1),
    ] {
        assert_eq!(check_source(&root, code).len(), count, "{code}");
    }
}
