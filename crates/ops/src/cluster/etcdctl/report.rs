//! A result in etcdctl's four formats.

use crate::runtime::options::ConnectOptions;
use crate::runtime::report::Format;
use crate::runtime::text;
use rekindle_client::Header;
use rekindle_os::text::escape_controls;
use serde_json::{Value, json};
use std::fmt::{Display, Write};

/// The options of every command that queries a cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct QueryOptions {
    /// Print member and cluster IDs in hexadecimal in JSON and fields output.
    #[arg(long)]
    pub hex: bool,
    /// The connection to the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// A result in the formats of etcdctl. It is not a `Report`, because etcdctl repeats the fields for
/// each member, and they differ from its JSON in order, quoting and omitted defaults.
#[derive(Debug)]
pub struct EtcdctlReport {
    hex: bool,
    columns: &'static [&'static str],
    pub(super) rows: Vec<Vec<String>>,
    /// The lines of the simple format, if they are not the rows joined by commas.
    pub(super) simple: Option<Vec<String>>,
    fields: String,
    pub(super) json: Value,
}

impl EtcdctlReport {
    pub(super) fn new(options: &QueryOptions, columns: &'static [&'static str]) -> Self {
        Self {
            hex: options.hex,
            columns,
            rows: Vec::new(),
            simple: None,
            fields: String::new(),
            json: Value::Null,
        }
    }

    /// A member or cluster ID as a JSON value.
    pub(super) fn id_json(&self, id: u64) -> Value {
        if self.hex { format!("{id:x}").into() } else { id.into() }
    }

    pub(super) fn add_field(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.fields, "\"{name}\" : {value}");
    }

    pub(super) fn add_quoted_field(&mut self, name: &str, text: &str) {
        self.add_field(name, Value::from(text));
    }

    pub(super) fn add_id_field(&mut self, name: &str, id: u64) {
        self.add_field(name, if self.hex { format!("{id:x}") } else { id.to_string() });
    }

    /// Ends the fields of one member or endpoint.
    pub(super) fn end_fields(&mut self) {
        self.fields.push('\n');
    }

    /// Adds a response header to the fields, and returns its JSON.
    pub(super) fn add_header(&mut self, header: Header) -> Value {
        self.add_id_field("ClusterID", header.cluster_id);
        self.add_id_field("MemberID", header.member_id);
        if header.revision != 0 {
            self.add_field("Revision", header.revision);
        }
        self.add_field("RaftTerm", header.raft_term);
        without_defaults(json!({
            "cluster_id": self.id_json(header.cluster_id), "member_id": self.id_json(header.member_id),
            "revision": header.revision, "raft_term": header.raft_term,
        }))
    }

    /// The output in one format.
    pub fn render(self, format: Format) -> String {
        let escape_row =
            |row: &Vec<String>| row.iter().map(|cell| escape_controls(cell).into_owned()).collect();
        let rows: Vec<Vec<String>> = self.rows.iter().map(escape_row).collect();
        match format {
            Format::Json => format!("{}\n", self.json),
            Format::Fields => self.fields,
            Format::Table => text::table(self.columns, &rows),
            Format::Simple => {
                let joined = || rows.iter().map(|row| row.join(", ")).collect();
                self.simple
                    .unwrap_or_else(joined)
                    .iter()
                    .map(|line| format!("{}\n", escape_controls(line)))
                    .collect()
            }
        }
    }
}

/// Removes zero, false and empty values from an object, as etcd's JSON does.
pub(super) fn without_defaults(mut object: Value) -> Value {
    let defaults = [json!(0), json!(false), json!(""), json!([])];
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !defaults.contains(value));
    }
    object
}
