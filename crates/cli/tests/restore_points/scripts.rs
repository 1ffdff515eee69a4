//! The events from which each archive is generated.

use crate::generator::Event::{self, *};

const DAY: i64 = 24 * 3600;
/// A clock that is wrong by this many seconds stays in the future.
const CENTURIES: i64 = 200 * 365 * DAY;

/// Each script has a name. The archive is encrypted if the name starts with `encrypted`, so that a
/// writer without a spool cannot read the change log and starts a new timeline.
#[rustfmt::skip]
pub const SCRIPTS: &[(&str, &[Event])] = &[
    ("empty", &[]),
    ("base backups only", &[Write(2), Save, Save, Write(2), Compact, Write(1), Save]),
    ("change log", &[Write(1), Capture, Write(2), Save, Write(2), Write(1)]),
    ("gap", &[Write(1), Capture, Write(2), Stop, Write(2), Compact, Capture, Write(2)]),
    ("lost segment", &[Write(1), Capture, Write(1), Write(2), Write(1), DeleteSegment(1)]),
    ("pruned", &[Write(1), Capture, Write(2), Save, Write(2), Save, Write(1), DeleteBase(0)]),
    ("unreadable newest base", &[Write(1), Capture, Write(2), Save, Write(1), CorruptBase(1)]),
    ("unreadable oldest base", &[Write(1), Save, Write(2), Save, CorruptBase(0)]),
    ("slow clock", &[Write(1), Save, Write(1), Save, Skew(-45), Write(1), Capture, Write(1), Skew(0), Write(1), Save]),
    ("clock in the future", &[Write(1), Save, Skew(CENTURIES), Write(1), Save, Skew(0), Write(1), Save]),
    ("dispute", &[Write(1), Capture, Write(1), WriteWrongLog, Save, Write(1)]),
    ("reverted disk", &[Write(2), Image, Capture, Write(3), Revert, Write(1), Capture, Write(1)]),
    ("reverted disk that overtakes", &[Write(1), Image, Capture, Write(2), Save, Revert, Write(1), Capture, Write(3)]),
    ("emptied", &[Write(3), Capture, Write(1), Create(0xa1), Save, Write(1), Save]),
    ("restore", &[Write(2), Image, Capture, Write(3), Restore(0xb2), Capture, Write(2)]),
    ("restore with a bump", &[Write(2), Image, Save, Write(2), Save, Restore(0xb2), Bump, Write(1), Capture, Write(1)]),
    ("restore repeated", &[Write(3), Image, Save, Restore(0xb2), Capture, Write(3), Restore(0xb2), Capture, Write(1)]),
    ("restore, then emptied", &[Write(3), Image, Save, Restore(0xb2), Write(1), Save, Create(0xa1), Save]),
    ("restore rolled back", &[Write(2), Save, Write(1), Image, Save, Restore(0xb2), Write(1), Save, Switch, Write(1), Save]),
    ("restore rolled back long ago", &[Write(2), Image, Save, Restore(0xb2), Write(1), Save, Switch, Save, Wait(DAY), Save, Wait(DAY), Save, Wait(DAY), Write(1), Save]),
    ("restore after a prune", &[Write(2), Capture, Write(1), Image, Save, Restore(0xb2), Capture, Write(2), Save, DeleteBase(0), DeleteBase(2)]),
    ("unrelated successor", &[Write(2), Save, Create(0xc3), Write(4), Save]),
    ("two clusters", &[Write(2), Capture, Create(0xc3), Write(2), Capture, Switch, Write(2), Switch, Write(1), Save]),
    ("two clusters, one pruned", &[Write(2), Save, Create(0xc3), Write(2), Save, Switch, Write(1), Save, Switch, Write(1), Save, DeleteBase(1)]),
    ("encrypted restarts", &[Write(1), Capture, Write(2), Stop, Capture, Write(1), Stop, Write(2), Capture, Write(1)]),
    ("encrypted restart after a compaction", &[Write(1), Capture, Write(2), Stop, Write(2), Compact, Capture, Write(1)]),
    ("encrypted restart, then a prune", &[Write(1), Capture, Write(2), Save, Stop, Write(1), Capture, Write(1), DeleteBase(0)]),
    ("encrypted save beside capture", &[Write(1), Capture, Write(1), SaveElsewhere, Write(2), Write(1)]),
    ("encrypted rollback beside capture", &[Write(1), Image, Capture, Write(2), Create(0xa1), Revert, Write(2), Save, Switch, Write(2)]),
    ("encrypted hidden rollback", &[Write(1), Image, Capture, Write(2), Revert, Write(3), Capture, Write(1)]),
    ("encrypted restart, then a restore", &[Write(2), Capture, Write(1), Image, Stop, Capture, Write(2), Restore(0xb2), Capture, Write(1), Stop, Capture]),
];
