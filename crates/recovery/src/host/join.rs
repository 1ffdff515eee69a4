//! Plans how a unit's etcd receives the settings with which it joins a cluster. Pure.
//!
//! A setting is replaced where it is written, because etcd exits if a flag and its variable are both
//! set, and ignores both if it has a configuration file. A setting that is no flag also goes into a
//! last environment file, which overrides the unit's other variables.

use super::setting_text::{replace_flag, replace_variable, set_config_keys};
use super::unit::{INCLUDES, Unit, is_isolator, words};
use super::{StartSettings, env_var_name};
use rekindle_ops::local_etcd::programs::file_name;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The temporary changes that pass settings to a unit's etcd.
#[derive(Debug, Default)]
pub(super) struct JoinPlan {
    /// Lines for the `[Service]` section of a drop-in.
    pub directives: String,
    /// The text of an additional environment file.
    pub variables: String,
    /// The new text of existing files.
    pub files: BTreeMap<PathBuf, String>,
    /// One line for each change. The lines show only new values, because the files may hold secrets.
    pub summary: Vec<String>,
}

/// Whether a value means the same in a shell, a unit file and YAML, without quoting.
pub(crate) fn is_plain_value(value: &str) -> bool {
    value.chars().all(|c| c.is_alphanumeric() || "._-:/=,[]@+%".contains(c))
}

impl JoinPlan {
    /// The plan for an etcd with a configuration file. The error is the reason why there is none.
    pub(super) fn for_config_file(
        path: &Path,
        text: &str,
        settings: &StartSettings,
    ) -> Result<Self, String> {
        let edited = set_config_keys(text, settings);
        let edited = edited.map_err(|why| format!("cannot edit {}: {why}", path.display()))?;
        let line = |(key, value)| format!("+ {key}: {value} (in {})", path.display());
        let summary = settings.iter().map(line).collect();
        Ok(Self { files: [(path.to_owned(), edited)].into(), summary, ..Self::default() })
    }

    /// The plan for an etcd that reads flags and variables. The error is the reason why there is none.
    pub(super) fn for_unit(unit: &Unit, settings: &StartSettings) -> Result<Self, String> {
        let names_config_file =
            |it: &&str| it.ends_with("-config-file") || *it == "ETCD_CONFIG_FILE";
        if unit.words().iter().any(names_config_file) {
            return Err("the path of etcd's configuration file is unknown".to_owned());
        }
        let mut texts = Text::all_of(unit);
        let mut plan = Self::default();
        for (flag, value) in settings {
            let variable = env_var_name(flag);
            let mut places = edit(&mut texts, value, |text, value| replace_flag(text, flag, value));
            if !places.is_empty() {
                plan.summary.push(format!("+ --{flag}={value} (in {})", places.join(", ")));
                let _ = writeln!(plan.directives, "UnsetEnvironment={variable}");
                continue;
            }
            let code = texts.iter_mut().filter(|text| text.is_code);
            places = edit(code, value, |text, value| replace_variable(text, &variable, value));
            if places.is_empty() {
                places.push(add_variable(unit, &mut texts, &variable, value)?);
            }
            let _ = writeln!(plan.variables, "{variable}={value}");
            plan.summary.push(format!("+ {variable}={value} (in {})", places.join(", ")));
        }
        for Text { place, text, .. } in texts.into_iter().filter(|text| text.is_edited) {
            match place {
                Place::Command if unit.exec_start.is_none() => {
                    return Err("the unit's files cannot be read".to_owned());
                }
                Place::Command => _ = writeln!(plan.directives, "ExecStart=\nExecStart={text}"),
                Place::Environment => _ = writeln!(plan.directives, "{text}"),
                Place::File(path) => _ = plan.files.insert(path, text),
            }
        }
        Ok(plan)
    }
}

enum Place {
    Command,
    Environment,
    File(PathBuf),
}

/// A text in which settings can be written.
struct Text {
    place: Place,
    text: String,
    /// Whether an assignment in the text overrides the unit's environment.
    is_code: bool,
    is_edited: bool,
}

impl Text {
    fn all_of(unit: &Unit) -> Vec<Self> {
        let new = |place, text: &str, is_code| Self {
            place,
            text: text.to_owned(),
            is_code,
            is_edited: false,
        };
        let mut all =
            vec![new(Place::Command, unit.exec_start.as_ref().unwrap_or(&unit.argv), true)];
        all.extend(
            unit.scripts.iter().map(|(path, text)| new(Place::File(path.clone()), text, true)),
        );
        // A variable such as Debian's `DAEMON_ARGS` can hold flags, if the command expands it.
        let words = unit.words();
        let expands = |name: &str| {
            words
                .iter()
                .any(|word| word.contains('$') && word.trim_matches(['$', '{', '}']) == name)
        };
        let is_expanded = |text: &str| self::words(text).any(expands);
        let files = unit.environment_files.iter();
        let files =
            files.filter(|(path, text)| !unit.scripts.contains_key(*path) && is_expanded(text));
        all.extend(files.map(|(path, text)| new(Place::File(path.clone()), text, false)));
        let lines: Vec<_> = unit.environment.iter().map(|it| format!("Environment={it}")).collect();
        let lines = lines.join("\n");
        all.extend(is_expanded(&lines).then(|| new(Place::Environment, &lines, false)));
        all
    }
}

/// Applies `replace` to each text, and returns the names of the texts that have the setting.
fn edit<'a>(
    texts: impl IntoIterator<Item = &'a mut Text>,
    value: &str,
    replace: impl Fn(&str, &str) -> Option<String>,
) -> Vec<String> {
    let edit_one = |text: &mut Text| {
        let (name, value) = match &text.place {
            Place::Command => ("ExecStart".to_owned(), value.replace('%', "%%")),
            Place::Environment => ("Environment".to_owned(), value.replace('%', "%%")),
            Place::File(path) => (path.display().to_string(), value.to_owned()),
        };
        (text.text, text.is_edited) = (replace(&text.text, &value)?, true);
        Some(name)
    };
    texts.into_iter().filter_map(edit_one).collect()
}

/// Makes a variable that no script assigns reach etcd, and returns the name of the place that sets it.
fn add_variable(
    unit: &Unit,
    texts: &mut [Text],
    variable: &str,
    value: &str,
) -> Result<String, String> {
    let words = unit.words();
    let after =
        |word: &str| words.windows(2).find(|pair| file_name(pair[0]) == word).map(|pair| pair[1]);
    let env_file = after("--env-file").map(Path::new);
    let is_env_file =
        |text: &&mut Text| matches!(&text.place, Place::File(path) if Some(&**path) == env_file);
    if let Some(text) = texts.iter_mut().find(is_env_file) {
        text.text = format!("{}\n{variable}={value}\n", text.text.trim_end_matches('\n'));
        text.is_edited = true;
        return Ok("the container's environment file".to_owned());
    }
    let isolator = words.iter().map(|word| file_name(word)).find(|word| is_isolator(word));
    let isolator = isolator.or(after("env").filter(|word| *word == "-i").map(|_| "env -i"));
    if let Some(program) = isolator.filter(|_| !words.contains(&variable)) {
        return Err(format!("{program} does not pass {variable} to etcd"));
    }
    if unit.property("UnsetEnvironment").split(' ').any(|name| name == variable) {
        return Err(format!("the unit unsets {variable}"));
    }
    let is_opaque = |pair: &&[&str]| INCLUDES[..2].contains(&pair[0]) && pair[1].starts_with('$');
    match words.windows(2).find(is_opaque) {
        Some(pair) => Err(format!("a script includes {}, which may override {variable}", pair[1])),
        None => Ok("a temporary environment file".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::unit::tests::unit;
    use super::*;

    /// The drop-in, the variables and the edited files as one text, or the refusal.
    fn plan(command: &str, more: &str, files: &[(&str, &str)]) -> Result<String, String> {
        let settings = StartSettings::from([("c", "X%".to_owned())]);
        let plan = JoinPlan::for_unit(&unit(command, more, files), &settings)?;
        let files = plan.files.iter().map(|(path, text)| format!("{}: {text}", path.display()));
        Ok([plan.directives, plan.variables].into_iter().chain(files).collect())
    }

    #[test]
    fn a_setting_is_replaced_where_it_is_written() {
        let (unset, set) = ("UnsetEnvironment=ETCD_C\n", "ETCD_C=X%\n");
        let (file, drop_in) = ("EnvironmentFiles=/f (ignore_errors=no)", "DropInPaths=/f");
        for (command, more, text, first, rest) in [
            ("/etcd", file, "ETCD_C=a", set, ""),
            ("/bin/sh -ec \"A=$(nproc) /etcd\"", file, "ETCD_C=a\nUNUSED=--c=a", set, ""),
            (
                "/bin/sh -ec \"/etcd --c a\"",
                "",
                "",
                unset,
                "ExecStart=\nExecStart=/bin/sh -ec \"/etcd --c X%%\"\n",
            ),
            (
                "/etcd",
                drop_in,
                "ExecStart=\nExecStart=/etcd \\\n# b\n --c=a",
                unset,
                "ExecStart=\nExecStart=/etcd  --c=X%%\n",
            ),
            ("/etcd $ARGS", file, "ARGS=\"--c a\"", unset, "/f: ARGS=\"--c X%\""),
            (
                "/etcd $ARGS",
                drop_in,
                "Environment=\"ARGS=--c a\"",
                unset,
                "Environment=\"ARGS=--c X%%\"\n",
            ),
            ("/f", "", "#!/bin/sh\netcd --c a", unset, "/f: #!/bin/sh\netcd --c X%"),
            ("/bin/sh -e /f", "", "export ETCD_C=a; etcd", set, "/f: export ETCD_C=X%; etcd"),
            ("/bin/sh -ec \". /f; etcd\"", "", "export ETCD_C=a", set, "/f: export ETCD_C=X%"),
            ("/bin/docker run --env-file=/f etcd", file, "A=b", set, "/f: A=b\nETCD_C=X%\n"),
        ] {
            assert_eq!(
                plan(command, more, &[("/f", text)]),
                Ok(format!("{first}{rest}")),
                "{command}"
            );
        }
    }

    #[test]
    fn a_setting_that_may_not_reach_etcd_is_refused() {
        for (command, more) in [
            ("/bin/docker run etcd", ""),
            ("/bin/env -i /etcd", ""),
            ("/etcd", "UnsetEnvironment=ETCD_C"),
            ("/bin/sh -ec \". $FILE; etcd\"", ""),
            ("/bin/sh -ec \"etcd --config-file $(ls)\"", ""),
        ] {
            assert!(plan(command, more, &[]).is_err(), "{command}");
        }
    }
}
