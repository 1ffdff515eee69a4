use super::*;

/// Lists the statements of a script, on a host whose only file is `/present`.
#[derive(Default)]
struct Listing(Vec<String>);

impl Runner for Listing {
    fn run(&mut self, _: &mut Shell, statement: Statement) -> Result<(), SyntaxError> {
        let words = statement.prefix.iter().chain(&statement.words);
        self.0.push(words.map(Word::text_with_references).collect::<Vec<_>>().join("|"));
        Ok(())
    }

    fn tests_files(&self) -> bool {
        true
    }

    fn file_exists(&mut self, path: &str) -> bool {
        path == "/present"
    }
}

fn statements(policy: Policy, script: &str, arguments: &[&str]) -> Vec<String> {
    let arguments: Vec<_> = arguments.iter().map(|text| Word::from(*text)).collect();
    let mut listing = Listing::default();
    Shell::new(policy).read_with(script, &arguments, &mut listing).unwrap();
    listing.0
}

#[test]
fn the_policy_decides_which_values_are_known() {
    let plain = Policy {
        is_empty_if_unset: |name| name == "EMPTY",
        keeps_conditional_values: true,
        plain_expansions_only: true,
    };
    for (script, by_default, if_plain) in [
        ("run a$EMPTY $OTHER", "run|a$(EMPTY)|$(OTHER)", "run|a|$(OTHER)"),
        ("run ${EMPTY:-a} ${OTHER:-b}", "run|a|b", "run|a|$(OTHER)"),
        ("A=a/; run ${A%/} ${A:-$B}", "run|a|a/", "run|$(A)|$(A)"),
        (": ${EMPTY:=a}; run $EMPTY", "run|a", "run|$(EMPTY)"),
        ("ready && A=a; run $A", "run|$(A)", "run|a"),
        ("run $(hostname) `date +%F`", "run|$(…)|$(…)", "run|$(…)|$(…)"),
    ] {
        for (policy, want) in [(Policy::default(), by_default), (plain, if_plain)] {
            assert_eq!(statements(policy, script, &[]).last().unwrap(), want, "{script}");
        }
    }
}

#[test]
fn a_script_passes_on_its_arguments() {
    for (script, arguments, want) in [
        ("run \"$@\"", &[][..], "run"),
        ("run \"${@}\"", &["a b", "", "c"], "run|a b||c"),
        ("run $@", &["a b", "c"], "run|a|b|c"),
        ("run \"$*\"", &["a", "b"], "run|a b"),
    ] {
        assert_eq!(statements(Policy::default(), script, arguments), [want], "{script}");
    }
}

#[test]
fn a_guarded_file_is_sourced_only_if_it_exists() {
    for (script, want) in [
        ("[ -f /present ] && . /present || true", &[".|/present"][..]),
        ("if test -r /present\nthen set -a; . /present; fi", &["set|-a", ".|/present"]),
        ("[ -f /absent ] && . /absent; run", &["run"]),
        ("[ -f /absent ] && . /other", &["[|-f|/absent|]", ".|/other"]),
        ("[ -f /absent ] || . /absent", &["[|-f|/absent|]", ".|/absent"]),
    ] {
        assert_eq!(statements(Policy::default(), script, &[]), want, "{script}");
    }
}

#[test]
fn a_runner_sees_the_syntax_around_a_command() {
    for (script, want) in [
        ("case a in b) run;; esac", &["case|a|in|b)|run", "esac"][..]),
        ("do case a in b) run;; esac; done", &["do|case|a|in|b)|run", "esac", "done"]),
        ("f() { run; }", &["f()|{|run", "}"]),
        ("(run)", &["(|run"]),
        ("exec > >(tee /log) 2>&1; run <(list) a", &["exec", "run|$(…)|a"]),
    ] {
        assert_eq!(statements(Policy::default(), script, &[]), want, "{script}");
    }
}

#[test]
fn only_exported_variables_reach_a_command() {
    for (script, is_exported) in [
        ("A=a; run", false),
        ("export A; A=a; run", true),
        ("set -ea; A=a; run", true),
        ("set -o allexport; A=a; run", true),
        ("set -a; set +o allexport; A=a; run", false),
        ("set -- --name; A=a; run", false),
    ] {
        let mut shell = Shell::default();
        shell.read(script).unwrap();
        assert_eq!(shell.commands[0].environment.contains_key("A"), is_exported, "{script}");
    }
}
