use super::*;
use crate::commands::Command as Parsed;
use crate::commands::archive::ArchiveCommand;

/// Splits a line as a shell does, up to the first operator. `...` is a placeholder and is dropped.
fn split(line: &str) -> Vec<OsString> {
    let parts = line.split('"').enumerate().flat_map(|(index, part)| match index % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    let is_argument = |word: &&str| !["|", ">", "#", "&&", "&", "\\"].contains(word);
    parts.take_while(is_argument).filter(|word| *word != "...").map(OsString::from).collect()
}

/// Parses a documented command line on a host with a default configuration, which also replaces any that it names.
pub(crate) fn check_syntax(line: &str) -> Result<Args, String> {
    let config = tempfile::NamedTempFile::new().unwrap();
    let text =
        "clusters:\n- name: main\n  endpoints: [127.0.0.1:1]\n  archives:\n  - url: s3://b/a\n";
    std::fs::write(&config, text).unwrap();
    let mut words = split(line);
    if let Some(index) = words.iter().position(|word| word == "--config") {
        words[index + 1] = config.path().into();
    }
    parse_with(words, &[config.path().to_str().unwrap()], None).map(|(args, _)| args).map_err(
        |rejected| match rejected {
            ParseError::Clap(error) => error.to_string(),
            ParseError::Failure(failure) => failure.to_string(),
        },
    )
}

#[track_caller]
fn check_same(line: &str, canonical: &str) {
    let parsed =
        |line: &str| format!("{:?}", check_syntax(&format!("rekindle {line}")).unwrap().command);
    assert_eq!(parsed(line), parsed(canonical));
}

#[test]
fn a_command_line_defines_only_its_command_with_all_its_flags() {
    for command in <Args>::command().get_subcommands() {
        let root = definition_for(&["rekindle", "--debug", command.get_name(), "file"]);
        let defined = Vec::from_iter(root.get_subcommands().map(|it| it.clone().display_order(0)));
        assert_eq!(format!("{defined:?}"), format!("{:?}", [command.clone().display_order(0)]));
    }
}

#[test]
fn an_unknown_command_is_compared_with_all_commands() {
    let error = check_syntax("rekindle recovr").unwrap_err();
    assert!(error.contains("'recover'"), "{error}");
}

#[test]
fn flags_may_come_before_the_command() {
    check_same("--endpoints a:1 -w json save f", "save f --endpoints a:1 -w json");
    check_same(
        "--cacert=ca snapshot --user save save f",
        "snapshot save f --cacert ca --user save",
    );
    check_same(
        "--user member --cluster endpoint status",
        "endpoint status --cluster --user member",
    );
    check_same("-wjson archive --identity k verify a", "archive verify a --identity k -w json");
    check_same("--cluster main records", "records --cluster main");
    check_same("--yes restore -- -f", "restore --yes -- -f");
    check_same("--endpoints a save f --endpoints=b", "save f --endpoints a,b");
}

#[test]
fn several_objects_need_no_archive() {
    for line in [
        "undo secret/a secret/b",
        "undo deploy web",
        "undo widget a",
        "get cm a",
        "put-back svc/a cm/b",
    ] {
        let parsed = format!("{:?}", check_syntax(&format!("rekindle {line}")).unwrap().command);
        assert!(parsed.contains("s3://b/a"), "{line}");
    }
    // `src` exists.
    for line in [
        "undo src web",
        "undo /missing cm/a",
        "undo missing cm/a",
        "undo s3://c/d cm",
        "get snap.db key",
    ] {
        let parsed = format!("{:?}", check_syntax(&format!("rekindle {line}")).unwrap().command);
        assert!(!parsed.contains("s3://b/a"), "{line}");
    }
}

#[test]
fn an_error_names_the_mistake_and_not_a_leading_flag() {
    for (line, mistake) in [("member lst", "'lst'"), ("member list --bogus", "'--bogus'")] {
        let error = check_syntax(&format!("rekindle --endpoints e {line}")).unwrap_err();
        assert!(error.contains(mistake), "{error}");
    }
}

#[test]
fn switches_take_true_and_false() {
    check_same("restore f --skip-hash-check=true --yes=false", "restore f --skip-hash-check");
    check_same("restore f --yes --yes=0 --skip-space-check=T", "restore f --skip-space-check");
    check_same("restore --insecure-transport=false f", "restore f");
    assert!(check_syntax("rekindle restore f --yes=maybe").is_err());
    let parsed = check_syntax("rekindle save f --insecure-skip-tls-verify=false").unwrap();
    let Parsed::Save(save) = parsed.command else { unreachable!() };
    assert_eq!(save.options.connect.insecure_skip_tls_verify, Some(false));
}

#[test]
fn unneeded_flags_are_ignored_only_where_that_cannot_mislead() {
    check_same("--endpoints a --cacert c --cert c --key k status f", "status f");
    check_same("archive forget a k --key k2 --user u", "archive forget a k");
    check_same("archive probe a --identity k", "archive probe a");
    assert!(check_syntax("rekindle agent --endpoints a").is_err());
    let root = ignored::add_to(definition());
    for command in root.find_subcommand("archive").unwrap().get_subcommands() {
        for flag in ["identity", "fingerprint", "write-out", "endpoint-url"] {
            let has = command.get_arguments().any(|arg| arg.get_long() == Some(flag));
            assert!(has, "archive {} --{flag}", command.get_name());
        }
    }
}

#[test]
fn other_commands_of_etcdctl_name_that_program() {
    for line in ["put a b", "--endpoints a del --prefix /", "member add m --learner", "check perf"]
    {
        let Err(ParseError::Failure(failure)) = parse(split(&format!("rekindle {line}"))) else {
            unreachable!("{line}")
        };
        assert!(failure.to_string().contains("run etcdctl "), "{line}: {failure}");
    }
}

#[test]
fn the_configured_archive_is_the_default() {
    for (line, canonical) in [
        ("save", "save s3://b/a"),
        ("save f", "save f"),
        ("capture", "capture --archive s3://b/a"),
        ("restore @10m", "restore s3://b/a@10m"),
        ("restore --rollback", "restore --rollback"),
        ("recover", "recover"),
        ("recover --to-time 10m", "recover s3://b/a --to-time 10m"),
        ("get /no/such/key", "get s3://b/a /no/such/key"),
        ("get typo.db /key", "get typo.db /key"),
        ("keys live", "keys live"),
        ("diff @1h @latest", "diff s3://b/a@1h s3://b/a@latest"),
        ("archive export f", "archive export s3://b/a f"),
        ("archive import f", "archive import f s3://b/a"),
    ] {
        check_same(&format!("--config c {line}"), canonical);
    }
    for incomplete in ["archive forget s3://b/a/", "archive copy s3://b/a", "hashkv --endpoints e"]
    {
        assert!(
            check_syntax(&format!("rekindle --config c {incomplete}")).is_err(),
            "{incomplete}"
        );
    }
    let parsed = check_syntax("rekindle archive verify --config c").unwrap();
    let Parsed::Archive(archive) = parsed.command else { unreachable!() };
    assert!(
        matches!(archive.command, ArchiveCommand::Verify(it) if it.options.archive == "s3://b/a")
    );
}

#[test]
fn help_lists_every_command_and_its_examples_parse() {
    let root = definition();
    let mut visible: Vec<_> =
        root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
    visible.push("help");
    let mut grouped: Vec<_> =
        table::COMMANDS.iter().filter(|row| row.listing.is_some()).map(|row| row.name).collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(visible, grouped);
    let mut invalid = Vec::new();
    for (names, block) in help::examples() {
        let mut command =
            names.split(' ').try_fold(&root, Command::find_subcommand).unwrap().clone();
        let text = command.render_long_help().to_string();
        assert!(text.trim_end().ends_with(block.trim_end()), "{text}");
        let lines = block.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        invalid.extend(lines.filter_map(|line| Some((line, check_syntax(line).err()?))));
    }
    assert!(invalid.is_empty(), "{invalid:#?}");
    assert_eq!(
        check_syntax("rekindle help archive list").unwrap_err(),
        check_syntax("rekindle archive list --help").unwrap_err()
    );
}

/// clap checks this only if it is compiled with debug assertions, which dependencies are not.
#[test]
fn the_arguments_of_a_command_have_distinct_ids() {
    let mut root = definition();
    root.build();
    let mut commands = vec![&root];
    while let Some(command) = commands.pop() {
        let mut ids = std::collections::BTreeSet::new();
        for argument in command.get_arguments() {
            assert!(ids.insert(argument.get_id()), "{}: {}", command.get_name(), argument.get_id());
        }
        commands.extend(command.get_subcommands());
    }
}

/// A new flag of this kind must be known to the rule that no advice begins with it.
#[test]
fn every_flag_that_allows_accepts_or_skips_is_an_override() {
    let mut commands = vec![definition()];
    while let Some(command) = commands.pop() {
        for name in command.get_arguments().filter_map(clap::Arg::get_long) {
            let is_named_so = ["allow-", "accept-", "skip-"].iter().any(|it| name.starts_with(it));
            let is_known =
                rekindle_ops::runtime::error::overrides::is_override(&format!("--{name}"));
            assert!(is_known || !is_named_so, "{} --{name}", command.get_name());
        }
        commands.extend(command.get_subcommands().cloned());
    }
}
