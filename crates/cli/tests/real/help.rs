//! The commands that describe the other commands.

use crate::harness::done;

/// A run defines only the commands that its arguments name. These three need the others too.
#[test]
fn the_help_the_manual_and_the_completions_have_every_command() {
    for arguments in [&["help", "--all"][..], &["manual"], &["completion", "bash"]] {
        let text = done(arguments);
        for command in ["save-files", "put-back", "prune-snapshots", "defragment"] {
            assert!(text.contains(command), "{arguments:?} lacks {command}");
        }
    }

    assert!(done(["help", "archive", "undelete"]).contains("--endpoint-url"));
}
