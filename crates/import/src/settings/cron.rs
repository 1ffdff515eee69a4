//! Reads `etcdctl snapshot save` commands from a crontab or a CronJob.

use super::render::yaml_quote;
use super::{Cluster, ConvertError, Job, Note, Settings, as_text, unconverted_note, value_at};
use serde_json::Value;

const SAVE_COMMAND: &str = "snapshot save";
/// Prefix of the environment variables that correspond to etcdctl's flags.
const ENV_PREFIX: &str = "ETCDCTL_";
/// etcdctl flags that take no value.
const BOOLEAN_FLAGS: [&str; 5] = [
    "--debug",
    "--hex",
    "--insecure-discovery",
    "--insecure-skip-tls-verify",
    "--insecure-transport",
];

/// Converts each crontab line that runs `etcdctl snapshot save`.
pub(super) fn from_crontab(text: &str) -> Vec<Result<Settings, ConvertError>> {
    let (mut zone, mut variables) = (None, String::new());
    let mut found = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("CRON_TZ=") {
            zone = Some(name.trim_matches(['"', '\'']).to_owned());
        } else if line.starts_with(ENV_PREFIX) {
            variables.extend([line, "\n"]);
        } else if !line.starts_with('#') && line.contains("etcdctl") && line.contains(SAVE_COMMAND)
        {
            found.push(from_crontab_line(line, zone.clone(), &variables));
        }
    }
    found
}

fn from_crontab_line(
    line: &str,
    zone: Option<String>,
    variables: &str,
) -> Result<Settings, ConvertError> {
    let tool = "a crontab line";
    let fields = if line.starts_with('@') { 1 } else { 5 };
    let mut rest = line;
    for _ in 0..fields {
        rest = rest.trim_start().split_once(char::is_whitespace).map_or("", |(_, rest)| rest);
    }
    let schedule = line.strip_suffix(rest).unwrap_or_default().trim();
    if schedule.is_empty() || schedule.contains("etcdctl") {
        return Err(ConvertError::Empty { tool, what: "the line does not start with a schedule" });
    }
    let is_local = zone.is_none();
    // In a crontab, an unescaped % ends the command, so dates use an escaped one.
    let mut settings =
        from_command(tool, schedule, zone, &(variables.to_owned() + &rest.replace("\\%", "%")))?;
    if is_local {
        settings.notes.push(
            "cron uses the host's time zone, but this schedule uses UTC. Set timeZone to keep the \
             same times."
                .into(),
        );
    }
    settings.notes.push("Dates in file names are in UTC.".into());
    Ok(settings)
}

/// Converts a `CronJob` (API group `batch`).
pub(super) fn from_cron_job(document: &Value) -> Result<Settings, ConvertError> {
    let tool = "a CronJob";
    let spec = value_at(document, "/spec");
    let pod = value_at(spec, "/jobTemplate/spec/template/spec");
    let lists = ["initContainers", "containers"]
        .into_iter()
        .flat_map(|name| pod.get(name).and_then(Value::as_array));
    let list = |container: &Value, name| container.get(name).and_then(Value::as_array).cloned();
    let command = |container: &Value| {
        let variables = list(container, "env").unwrap_or_default();
        let variables = variables.iter().filter_map(|it| {
            let (name, value) = (as_text(value_at(it, "/name"))?, as_text(value_at(it, "/value"))?);
            name.starts_with(ENV_PREFIX).then(|| format!("{name}={}\n", yaml_quote(&value)))
        });
        let words = ["command", "args"].into_iter().filter_map(|name| list(container, name));
        let words: Vec<_> = words.flatten().filter_map(|it| as_text(&it)).collect();
        variables.collect::<String>() + &words.join(" ")
    };
    let found =
        lists.flatten().map(command).find(|it| it.contains("etcdctl") && it.contains(SAVE_COMMAND));
    let (Some(found), Some(schedule)) = (found, as_text(value_at(spec, "/schedule"))) else {
        return Err(ConvertError::Empty {
            tool,
            what: "it has no schedule or does not run etcdctl snapshot save",
        });
    };
    let mut settings = from_command(tool, &schedule, as_text(value_at(spec, "/timeZone")), &found)?;
    settings.paused = (value_at(spec, "/suspend") == true)
        .then(|| "the original CronJob was suspended".to_owned());
    settings.notes.push(
        "The paths refer to the CronJob's container. Replace them with paths on the host.".into(),
    );
    Ok(settings)
}

fn from_command(
    tool: &'static str,
    schedule: &str,
    time_zone: Option<String>,
    command: &str,
) -> Result<Settings, ConvertError> {
    let dated = replace_date_calls(&command.replace("\\\n", " "));
    // Isolate the etcdctl command from the commands before and after it.
    let save = dated.find(SAVE_COMMAND).unwrap_or_default();
    let from = dated.get(..save).and_then(|before| before.rfind("etcdctl")).unwrap_or_default();
    let own = dated.get(from..).unwrap_or_default();
    let own = own.split(['\n', ';', '|', '>']).next().unwrap_or_default();
    let own = own.split("&&").next().unwrap_or_default();
    let words = split_words(own);
    let behind = words.iter().skip_while(|word| *word != "save").skip(1);
    // The command may have been a quoted argument of a shell.
    let target =
        positional_args(behind).next().map(|target| target.trim_matches(['"', '\'']).to_owned());
    let Some(target) = target else {
        return Err(ConvertError::Empty {
            tool,
            what: "etcdctl snapshot save has no destination file",
        });
    };
    let mut notes = Vec::new();
    if !target.contains('%') {
        notes.push(Note::Agent(
            "The snapshot has a fixed file name. To keep several snapshots, add a date, as in \
             /path/etcd-%Y%m%dT%H%M%SZ.db"
                .to_owned(),
        ));
    }
    if target.contains('$') {
        notes.push(
            "The file name contains a shell variable or command that was not expanded. Replace it."
                .into(),
        );
    }
    if flag_value(&words, "user").is_some() {
        notes.push(
            "The etcd user and password were not converted. Set `user` and `password` on the \
             cluster (operator: etcd.userSecretRef)."
                .into(),
        );
    }
    notes.extend(unconverted_note(
        flag_names(&words),
        &["--endpoints", "--cacert", "--cert", "--key", "--user", "--password"],
    ));
    if dated.len() > from + own.len() {
        notes.push(
            "Commands that run after the snapshot were not converted. Use `destinations` for \
             uploads (operator: remoteStorage) and `retention` to delete old snapshots."
                .into(),
        );
    }
    let job = Job {
        schedule: schedule.to_owned(),
        time_zone,
        destinations: vec![target],
        ..Job::default()
    };
    let cluster = parse_connection(&words, dated.get(..from).unwrap_or_default());
    Ok(Settings { tool, cluster, paused: None, job, notes })
}

/// Replaces each `$(date +PATTERN)` in `command` with its pattern.
pub(super) fn replace_date_calls(command: &str) -> String {
    let mut text = String::new();
    let mut rest = command;
    while let Some((place, open, close)) = next_substitution(rest) {
        let (before, call) = rest.split_at(place);
        let inner = call.get(open..).unwrap_or_default();
        let Some((inner, after)) = inner.split_once(close) else { break };
        text += before;
        match inner.trim().strip_prefix("date").and_then(|it| it.split_once('+')) {
            Some((_, pattern)) => text += pattern.trim_matches(['"', '\'', ' ']),
            None => text.extend(["$(", inner.replace(' ', "_").as_str(), ")"]),
        }
        rest = after;
    }
    text + rest
}

/// Finds the next command substitution. Returns its offset, the length of its opening and its
/// closing character.
fn next_substitution(text: &str) -> Option<(usize, usize, char)> {
    let calls = [text.find("$(").map(|at| (at, 2, ')')), text.find('`').map(|at| (at, 1, '`'))];
    calls.into_iter().flatten().min()
}

/// Splits a command into words as a shell does, dropping YAML list markers.
pub(super) fn split_words(text: &str) -> Vec<String> {
    let plain = text.replace("\\\n", " ");
    let words = shlex::split(&plain)
        .unwrap_or_else(|| plain.split_whitespace().map(str::to_owned).collect());
    words.into_iter().filter(|word| word != "-").collect()
}

/// Returns a flag's value, from either `--name value` or `--name=value`.
pub(super) fn flag_value(words: &[String], name: &str) -> Option<String> {
    words.iter().enumerate().find_map(|(at, word)| {
        let own = word.strip_prefix("--")?.strip_prefix(name)?;
        match own.strip_prefix('=') {
            Some(value) => Some(value.to_owned()),
            None if own.is_empty() => words.get(at + 1).cloned(),
            None => None,
        }
    })
}

/// Returns the positional arguments: words that are neither flags nor their values.
fn positional_args<'a>(
    words: impl Iterator<Item = &'a String>,
) -> impl Iterator<Item = &'a String> {
    let mut is_value = false;
    words.filter(move |word| {
        let is_flag = word.starts_with('-');
        let is_plain = !is_flag && !is_value;
        is_value = is_flag && !word.contains('=') && !BOOLEAN_FLAGS.contains(&word.as_str());
        is_plain
    })
}

/// Returns the flag names in `words`, without their values.
pub(super) fn flag_names(words: &[String]) -> impl Iterator<Item = String> {
    let flags = words.iter().filter(|word| word.starts_with("--") && word.len() > 2);
    flags.map(|word| word.split('=').next().unwrap_or_default().to_owned())
}

/// Reads etcdctl-style connection settings from `flags`, or from the variables assigned in
/// `before`.
pub(super) fn parse_connection(flags: &[String], before: &str) -> Cluster {
    let variables = split_words(before);
    let setting = |name: &str| {
        let variable = format!("{ENV_PREFIX}{}=", name.to_uppercase());
        let set = || variables.iter().rev().find_map(|word| word.strip_prefix(&*variable));
        flag_value(flags, name).or_else(|| set().map(str::to_owned))
    };
    let endpoints = setting("endpoints").unwrap_or_default();
    let endpoints = endpoints.split(',').filter(|it| !it.is_empty()).map(str::to_owned).collect();
    Cluster {
        endpoints,
        cacert: setting("cacert"),
        cert: setting("cert"),
        key: setting("key"),
        manifest: None,
    }
}
