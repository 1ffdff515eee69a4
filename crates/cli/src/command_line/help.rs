//! The top-level help, which groups commands by task, and each command's examples.

use super::table::{COMMANDS, HEADINGS};
use clap::Command;
use std::fmt::Write;

/// Examples for each command. A test parses every command line in it.
const EXAMPLES: &str = include_str!("examples.txt");

pub(super) fn add_to(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (*styles.get_header(), *styles.get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for heading in HEADINGS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for row in COMMANDS {
            let Some((_, summary)) = row.listing.filter(|(under, _)| *under == heading) else {
                continue;
            };
            let name = row.name;
            let _ = writeln!(template, "  {literal}{name:<15}{literal:#}  {summary}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template).mut_subcommands(|command| add_examples(command, ""))
}

/// The blocks of [`EXAMPLES`]: a command's name, and its indented lines.
pub(super) fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    EXAMPLES.split("\n\n").filter_map(|block| block.split_once(":\n"))
}

fn add_examples(command: Command, parent: &str) -> Command {
    let names = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    let command = command.mut_subcommands(|below| add_examples(below, &names));
    let wanted = names.trim_start_matches("snapshot ");
    let Some((_, lines)) = examples().find(|(name, _)| *name == wanted) else { return command };
    let header = *command.get_styles().get_header();
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    command.after_help(format!("{notes}{header}Examples:{header:#}\n{}", lines.trim_end()))
}
