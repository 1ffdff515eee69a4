//! Reads `etcdctl snapshot save` commands from a crontab, a script or a CronJob.

use super::document::Document;
use super::flags::Flags;
use super::{ConvertError, Job, Note, Settings, container, list_note, resources};
use rekindle_launch::{Command, Shell, SyntaxError, Word, is_name};

type Converted = Vec<Result<Settings, ConvertError>>;

/// Explains a [`SyntaxError`].
const UNREADABLE: &str = "its script has an unclosed quote or substitution, or is too complex";
/// Maximum number of `snapshot save` commands that are converted from one script.
const SAVES_MAX: usize = 100;

/// Converts a crontab or, if no line starts with a schedule, a shell script.
pub(super) fn from_text(text: &str, path: &str) -> Converted {
    if text.starts_with("#!") || !text.lines().any(|line| split_schedule(line.trim()).is_some()) {
        return from_script(text);
    }
    let has_users = path.ends_with("etc/crontab") || path.contains("cron.d/");
    let (mut zone, mut variables) = (None, Vec::new());
    let (mut found, mut skipped) = (Vec::new(), Vec::new());
    let mut lines = text.lines().map(str::trim).zip(1..);
    while let Some((line, number)) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // cron expands nothing in a variable's value.
        if let Some((name, value)) = line.split_once('=').filter(|it| is_name(it.0.trim())) {
            let (name, value) = (name.trim(), value.trim().trim_matches(['"', '\'']));
            zone = if name == "CRON_TZ" { Some(value) } else { zone };
            variables.push((name, value));
            continue;
        }
        let mut line = line.to_owned();
        while line.ends_with('\\')
            && let Some((next, _)) = lines.next()
        {
            line.pop();
            line += next;
        }
        let jobs = split_schedule(&line).map(|(schedule, command)| {
            let (user, rest) = command.split_once(char::is_whitespace).unwrap_or_default();
            let command = if has_users || user == "root" { rest } else { command };
            from_crontab_line(&schedule, zone, &variables, command)
        });
        match jobs.filter(|jobs| !jobs.is_empty()) {
            Some(jobs) => found.extend(jobs),
            None => skipped.push(format!("line {number}")),
        }
    }
    if let Some(first) = found.iter_mut().flatten().next() {
        first.notes.extend(list_note("Lines that do not run etcdctl snapshot save", skipped));
    }
    found
}

/// Splits a crontab line into its schedule and its command.
fn split_schedule(line: &str) -> Option<(String, &str)> {
    let (mut fields, mut rest) = (Vec::new(), line);
    for _ in 0..if line.starts_with('@') { 1 } else { 5 } {
        let (field, after) = rest.split_once(char::is_whitespace)?;
        fields.push(field);
        rest = after.trim_start();
    }
    let is_time = |field: &&str| field.chars().all(|c| c.is_ascii_digit() || "*/,-".contains(c));
    (line.starts_with('@') || fields.iter().take(3).all(is_time)).then(|| (fields.join(" "), rest))
}

fn from_crontab_line(
    schedule: &str,
    zone: Option<&str>,
    variables: &[(&str, &str)],
    command: &str,
) -> Converted {
    let tool = "a crontab line";
    let read = |command: &str| {
        let mut shell = Shell::default();
        for (name, value) in variables {
            shell.export(name, Word::from(*value));
        }
        shell.read(&command.replace("\\%", "%")).map(|()| shell)
    };
    let is_bare = |at: &usize| command.get(..*at).is_some_and(|before| !before.ends_with('\\'));
    let end = command.match_indices('%').map(|(at, _)| at).find(is_bare);
    // cron ends the command at an unescaped %. If that breaks it, the whole line shows the intent.
    let as_cron = read(end.and_then(|end| command.get(..end)).unwrap_or(command));
    let mut found = from_shell(tool, as_cron.or_else(|SyntaxError| read(command)), command);
    if schedule == "@reboot" && !found.is_empty() {
        return vec![Err(ConvertError::Empty {
            tool,
            what: "@reboot is not a recurring schedule",
        })];
    }
    for settings in found.iter_mut().flatten() {
        schedule.clone_into(&mut settings.job.schedule);
        settings.job.time_zone = zone.map(str::to_owned);
        if end.is_some() {
            let note = "cron ends a command at a % without a backslash, so the original job may \
                        never have worked.";
            settings.notes.push(note.into());
        }
        if zone.is_none() {
            let note = "cron uses the host's time zone, but this schedule uses UTC. Set timeZone \
                        to keep the same times.";
            settings.notes.push(note.into());
        }
    }
    found
}

fn from_script(text: &str) -> Converted {
    let mut shell = Shell::default();
    let mut found = from_shell("a shell script", shell.read(text).map(|()| shell), text);
    for settings in found.iter_mut().flatten() {
        "@daily".clone_into(&mut settings.job.schedule);
        settings.paused = Some("the script has no schedule".to_owned());
        settings
            .notes
            .push("A script has no schedule. Set `schedule`, and remove `paused`.".into());
    }
    found
}

/// Converts a `CronJob` (API group `batch`).
pub(super) fn from_cron_job(document: &Document) -> Converted {
    let (tool, pod) = ("a CronJob", "/spec/jobTemplate/spec/template/spec");
    let lists =
        ["initContainers", "containers"].map(|it| document.elements(&format!("{pod}/{it}")));
    let mut found = Vec::new();
    for at in lists.iter().flatten() {
        let shell = container::read_command(document, at);
        let mut jobs = from_shell(tool, shell, &document.peek(at).to_string());
        for settings in jobs.iter_mut().flatten() {
            container::mark_command(document, at);
            container::use_host_paths(document, pod, at, settings);
        }
        if jobs.is_empty() {
            jobs.extend(resources::from_cluster_backup(document, at).map(Ok));
        }
        found.extend(jobs);
    }
    let Some(schedule) = document.text("/spec/schedule").filter(|_| !found.is_empty()) else {
        let what = "it has no schedule or does not run etcdctl snapshot save";
        return vec![Err(ConvertError::Empty { tool, what })];
    };
    for settings in found.iter_mut().flatten() {
        settings.job.schedule.clone_from(&schedule);
        settings.job.time_zone = document.text("/spec/timeZone");
        let is_suspended = document.is_true("/spec/suspend");
        settings.paused = is_suspended.then(|| "the original CronJob was suspended".to_owned());
    }
    found
}

/// Converts each `snapshot save` that was found in `source`. The caller adds the schedule.
fn from_shell(tool: &'static str, shell: Result<Shell, SyntaxError>, source: &str) -> Converted {
    let Ok(shell) = shell else {
        let is_relevant = source.contains("snapshot") && source.contains("save");
        return Vec::from_iter(
            is_relevant.then_some(Err(ConvertError::Empty { tool, what: UNREADABLE })),
        );
    };
    let (mut saves, mut others) = (Vec::new(), Vec::new());
    for command in &shell.commands {
        match parse_save(command).filter(|_| saves.len() < SAVES_MAX) {
            Some((flags, position)) => {
                saves.push(flags);
                others.extend((position > 0).then(|| command.label()));
            }
            None => others.push(command.label()),
        }
    }
    saves.into_iter().map(|flags| from_save(tool, flags, &shell, others.clone())).collect()
}

/// Parses a command if it runs `etcdctl snapshot save`. Also returns the position of `etcdctl`,
/// which may follow a wrapper such as `sudo`.
fn parse_save(command: &Command) -> Option<(Flags<'_>, usize)> {
    let is_etcdctl = |word: &Word| {
        let name = word.file_name().to_lowercase();
        name.contains("etcdctl") && !name.starts_with('-')
    };
    let subcommand = command.words.iter().position(|word| word.text() == "snapshot")?;
    let position = command.words.iter().take(subcommand).position(is_etcdctl)?;
    let mut flags = Flags::new(command, position + 1, Some("ETCDCTL_"));
    let start = flags.positional.iter().position(|word| word.text() == "snapshot")?;
    // What precedes the subcommand can only be an unknown variable that holds flags.
    for word in flags.positional.drain(..start).collect::<Vec<_>>() {
        flags.mark(&word);
    }
    (flags.positional.get(1)?.text() == "save").then_some((flags, position))
}

fn from_save(
    tool: &'static str,
    mut flags: Flags<'_>,
    shell: &Shell,
    other_commands: Vec<String>,
) -> Result<Settings, ConvertError> {
    let operands = flags.positional.split_off(2);
    let target = operands.iter().rev().max_by_key(|word| word.pattern().contains(['/', '.']));
    let Some(target) = target.filter(|it| !it.is_empty() && it.text() != "-") else {
        let what = "etcdctl snapshot save has no destination file";
        return Err(ConvertError::Empty { tool, what });
    };
    for word in &operands {
        flags.mark(word);
    }
    let target = super::join_location(&flags.absolute(target.pattern()), &[]);
    let mut notes = vec![if target.replace("%%", "").contains('%') {
        "Dates in file names are in UTC.".into()
    } else {
        Note::Agent(
            "The snapshot has a fixed file name. To keep several snapshots, add a date, as in \
             /path/etcd-%Y%m%dT%H%M%SZ.db"
                .to_owned(),
        )
    }];
    if flags.has("user") {
        let note = "The etcd user and password were not converted. Set `user` and `password` on \
                    the cluster (operator: etcd.userSecretRef).";
        notes.push(note.into());
    }
    let cluster = flags.connection();
    notes.extend(flags.into_notes(shell, other_commands));
    let job = Job { destinations: vec![target], ..Job::default() };
    Ok(Settings { tool, cluster, paused: None, job, notes })
}
