//! What a host says of itself, before and while a whole cluster is brought back.

use super::Here;
use super::local::{self, SeenData};
use super::on_host::{RAN, data_of, note, ran};
use crate::args::ConnectArgs;
use crate::connect::connect;
use crate::drill::in_path;
use crate::failure::Failure;
use crate::terminal::{self, Calls};
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_etcd::Revision;
use rekindle_recovery::health::{ObservedMember, observe};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long members have to answer who asks them from their host.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// What the cluster says to who asks it from a host on which an etcd runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Asked {
    /// It answers no read as of now.
    Silent,
    /// It serves, at this revision.
    Serves(i64),
    /// It does not let itself be asked, and why.
    Barred(String),
}

/// What a host says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Seen {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub data_dir: PathBuf,
    pub stops: String,
    pub starts: String,
    pub runs: bool,
    /// It ran when this recovery stopped it; none where this recovery has done nothing here.
    pub ran: Option<bool>,
    /// None where no etcd runs.
    pub asked: Option<Asked>,
    /// What it was restored from already, if it was.
    pub restored_from: Option<String>,
    /// It is in place.
    pub opened: bool,
    /// The fence of something else that stands here.
    pub fenced_by: Option<String>,
    pub data: Option<SeenData>,
    /// Flags of its etcd in which hosts should agree; none where nobody knows them.
    pub flags: Option<BTreeMap<String, String>>,
    /// An etcd that could apply what its log has and its database has not.
    pub etcd: Option<PathBuf>,
    /// Why its data cannot be read, or are not good.
    pub fault: Option<String>,
    /// Why it cannot be brought back as this host is told to: its etcd is somebody else, or has its data elsewhere.
    pub unfit: Option<String>,
    /// Its `restore` accepts `--compact` and `--compact-revision`. The first release does not.
    #[serde(default)]
    pub compacts: bool,
}

/// What is looked at.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look<'a> {
    /// Of this recovery.
    pub id: &'a str,
    /// Changes behind this revision.
    pub since: Option<Revision>,
    /// Also the data of an etcd that runs.
    pub beside_etcd: bool,
}

pub(super) fn look(here: &Here, what: Look<'_>) -> Result<Seen, Failure> {
    let Look { id, since, beside_etcd } = what;
    let fence = Fence::new(&here.place, id)?;
    let (stops, starts) = here.host.words();
    let runs = local::runs(&here.place)?;
    let restored_from = std::fs::read_to_string(note(&fence)).ok();
    let fenced_by = fence_at(&RealDisk, &here.place)?;
    let opened = restored_from.is_some() && fenced_by.is_none();
    let facts = if runs { local::facts_beside_etcd } else { local::facts };
    let found = match runs && !opened && !beside_etcd {
        true => Err("the data was not inspected, because etcd is running".to_owned()),
        false => data_of(here, &fence)
            .and_then(|(data, wal)| facts(&data, wal.as_deref(), since))
            .map_err(|failure| failure.what),
    };
    let (data, fault) = match found {
        Ok((data, fault)) => (Some(data), fault),
        Err(fault) => (None, Some(fault)),
    };
    Ok(Seen {
        name: here.name.clone(),
        peer_urls: here.peer_urls.clone(),
        data_dir: here.place.data_dir.clone(),
        stops,
        starts,
        runs,
        ran: std::fs::read_to_string(ran(&fence)).ok().map(|text| text == RAN),
        asked: None,
        restored_from,
        opened,
        fenced_by: fenced_by.filter(|other| other != id),
        data,
        unfit: here.check_it_is_told_so().err().map(|failure| failure.what),
        flags: here.flags(),
        etcd: in_path(Path::new("etcd")),
        fault,
        compacts: true,
    })
}

/// Whoever brings it back may be cut off from a cluster that serves well.
pub(super) fn ask(connect_args: &ConnectArgs) -> Result<Asked, Failure> {
    let client = match connect(connect_args) {
        Ok(connection) => connection.client,
        Err(failure) => return Ok(Asked::Barred(failure.what)),
    };
    let calls = Calls::new(terminal::stop_flag()?)?;
    let observed = observe(&client, ANSWER_WITHIN, false);
    let observed = calls.wait(async { Ok::<_, Failure>(observed.await) })?;
    let serving = observed.members.iter().filter(|member| member.serves());
    if let Some(revision) = serving.filter_map(|it| Some(it.status()?.header.revision)).max() {
        return Ok(Asked::Serves(revision));
    }
    if observed.members.iter().any(ObservedMember::serves) {
        return Ok(Asked::Barred(
            "the cluster is available, but requires a user and password to report its status"
                .to_owned(),
        ));
    }
    let mut seen = observed.members.iter().flat_map(|it| &it.seen);
    let barred = seen.find(|it| it.barred).and_then(|it| it.read.clone().err());
    Ok(barred.map_or(Asked::Silent, Asked::Barred))
}
