//! Inspection of a keyspace: its keys, its space usage, the versions of a key, and differences
//! between keyspaces.
//!
//! The caller reads the records of a database file, an archive or a running cluster in revision
//! order, and passes each to one of these collectors:
//!
//! - [`Keyspace`]: the keys that exist at the end, with or without their values.
//! - [`UsageTree`]: the number and size of the keys under each prefix.
//! - [`KeyHistory`]: all versions of one key.
//! - [`Comparison`] (two keyspaces) and [`RevisionDiff`] (two revisions of one), which both produce
//!   [`Differences`].
//!
//! [`KeyFilter`] selects keys, and [`Selection`] selects Kubernetes objects. [`StoredValue`] shows a value
//! and its changes, hiding the contents of Secrets. [`ObjectRestore`] plans the restore of objects,
//! and [`undo`] the undo of a deletion.
//! [`printable`] escapes a key so that it contains no terminal control characters.
//!
//! This crate does no I/O, uses no clock or randomness, and never panics on any input.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss
    )
)]

mod change_list;
mod changes;
mod compare;
mod consequences;
mod differences;
mod digest;
mod group;
mod history;
mod key_filter;
mod keyspace;
mod labels;
mod put_back;
mod selection;
mod text;
mod tree;
pub mod undo;
mod value;

pub use change_list::{ChangeAction, ChangeList, ListedChange};
pub use changes::FieldChange;
pub use compare::{Comparison, DifferingKeys, DigestSeed};
pub use consequences::{LaterChange, describe_consequences, is_mostly_deleted, resource_noun};
pub use differences::{ChangeKind, DiffTotals, Difference, Differences, KeyMetadata, RevisionDiff};
pub use group::{KeyGroup, KeyGrouper};
pub use history::{KeyHistory, KeyVersion, VersionKind};
pub use key_filter::KeyFilter;
pub use keyspace::{Entry, Keyspace};
pub use labels::{InvalidSelector, LabelSelector};
pub use put_back::{
    Controllers, FIELD_MANAGER, KeptField, ObjectAction, ObjectRestore, ObjectStep, RestoreScope,
    Revert, SkipReason, field_managers, has_ended, managers_patch, released_claim, skip_reason,
    without_server_fields,
};
pub use selection::{Namespaces, Selection, Target};
pub use text::{printable, printable_json, printable_text, unescape_key};
pub use tree::{PrefixUsage, SpaceUsage, UsageTree};
pub use value::{Content, Secrets, StoredValue};
