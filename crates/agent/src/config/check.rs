//! Validates what the configuration's types cannot express: related keys, value ranges and harmful
//! settings.

use super::aliases;
use super::load::Fault;
use super::{
    Archive, Cluster, Config, Drill, Http, Keep, LocalMember, Secret, Snapshots, date_in,
    fill_pattern,
};
use crate::jobs::is_dated;
use crate::probe::Probe;
use crate::schedule::Schedule;
use jiff::Timestamp;
use rekindle_archive::Place;
use rekindle_archive::format::files::is_host;
use rekindle_client::Endpoint;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum length of a cluster or job name.
const NAME_MAX: usize = 63;
/// Minimum length of an access token. A shorter one could be guessed.
pub(super) const TOKEN_MIN: usize = 16;
/// Minimum interval between repeated notifications of an alert.
const REPEAT_MIN: Duration = Duration::from_secs(60);
const MISSED_MAX: u32 = 1000;
/// Minimum interval between base backups. etcd copies its entire database for each.
const BASES_MIN: Duration = Duration::from_secs(60);

/// Returns every error in a parsed configuration. Key paths use the current key names.
pub(super) fn check(config: &Config) -> Vec<Fault> {
    let mut check = Check { faults: Vec::new() };
    check.config(config);
    check.faults
}

/// Two timestamps that differ in every date and time field.
const MOMENTS: [Timestamp; 2] = [Timestamp::UNIX_EPOCH, Timestamp::constant(1_000_000_001, 0)];

struct Check {
    faults: Vec<Fault>,
}

impl Check {
    fn fault(&mut self, path: &str, what: impl Into<String>) {
        self.faults.push(Fault { path: path.to_owned(), line: None, what: what.into() });
    }

    fn config(&mut self, config: &Config) {
        if let Err(what) = config.listen() {
            self.fault("listen", what);
        }
        self.http(&config.http);
        if !config.state.is_absolute() {
            self.fault("stateDir", "must be an absolute path");
        }
        match config.alarms.missed_runs {
            0 => self.fault("alerts.missedRuns", "must be at least 1"),
            1..=MISSED_MAX => {}
            _ => self.fault("alerts.missedRuns", format!("must be at most {MISSED_MAX}")),
        }
        if config.alarms.repeat.0 < REPEAT_MIN {
            self.fault("alerts.repeatInterval", "must be at least 1m");
        }
        if config.heartbeat.as_ref().is_some_and(|it| it.every.0 < Duration::from_secs(1)) {
            self.fault("heartbeat.interval", "must be at least 1s");
        }
        for (number, webhook) in config.webhooks.iter().enumerate() {
            self.url(&format!("webhooks[{number}].url"), &webhook.url);
        }
        if let Some(heartbeat) = &config.heartbeat {
            self.url("heartbeat.url", &heartbeat.url);
        }
        if config.clusters.is_empty() {
            self.fault("clusters", "at least one cluster is required");
        }
        let mut names = BTreeSet::new();
        for (number, cluster) in config.clusters.iter().enumerate() {
            let at = format!("clusters[{number}]");
            self.name(&format!("{at}.name"), &cluster.name, &mut names);
            self.cluster(&at, cluster);
        }
    }

    fn http(&mut self, http: &Http) {
        let mut names = BTreeSet::new();
        for (number, access) in http.access.iter().enumerate() {
            let at = format!("http.access[{number}]");
            self.name(&format!("{at}.name"), &access.name, &mut names);
            match (&access.token, &access.certificate) {
                (None, None) => {
                    self.fault(
                        &at,
                        "no credentials are set for this user: set token or certificate",
                    );
                }
                (_, Some(_)) if http.tls.as_ref().is_none_or(|tls| tls.client_ca.is_none()) => {
                    let what = "client certificates require http.tls.clientCa: set it to the CA that \
                         signs them";
                    self.fault(&format!("{at}.certificate"), what);
                }
                _ => {}
            }
            let literal = access.token.as_ref().and_then(Secret::literal);
            if literal.is_some_and(|token| token.len() < TOKEN_MIN) {
                let what = format!(
                    "the token must have at least {TOKEN_MIN} characters: generate one with \
                     openssl rand -hex 32"
                );
                self.fault(&format!("{at}.token"), what);
            }
        }
    }

    fn looking(&mut self, at: &str, cluster: &Cluster) {
        let check = &cluster.check;
        if check.every.0 < Duration::from_secs(1) {
            self.fault(&format!("{at}.interval"), "must be at least 1s");
        }
        if check.fails_after == 0 || check.well_after == 0 {
            self.fault(at, "the failure threshold and the success threshold must be at least 1");
        }
        let has_member = cluster.member.is_some() || cluster.manifest.is_some();
        if check.repair && !(check.enabled && has_member) {
            let what = "automatic repair requires health checks and a local etcd member: set `member` or \
                 `manifest`, and do not set `healthCheck.enabled` to false";
            self.fault(&format!("{at}.autoRepair"), what);
        }
        if check.repair && cluster.archives.is_empty() {
            let what = "automatic repair requires an archive, because the agents coordinate through it: \
                 add an archive to `archives`";
            self.fault(&format!("{at}.autoRepair"), what);
        }
    }

    fn url(&mut self, at: &str, url: &Secret) {
        if let Some(text) = url.literal()
            && !["http://", "https://"].iter().any(|scheme| text.starts_with(scheme))
        {
            self.fault(at, "the URL must start with https:// or http://");
        }
    }

    fn name<'a>(&mut self, at: &str, name: &'a str, names: &mut BTreeSet<&'a str>) {
        let is_plain =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(is_plain) {
            let what = format!(
                "invalid name \"{name}\": use up to {NAME_MAX} lower-case letters, digits and \
                 hyphens"
            );
            self.fault(at, what);
        } else if !names.insert(name) {
            self.fault(at, format!("duplicate name {name}: give each entry a different name"));
        }
    }

    fn cluster(&mut self, at: &str, cluster: &Cluster) {
        self.reaching(at, cluster);
        if cluster.paused.as_ref().is_some_and(|why| why.trim().is_empty()) {
            let what = "the reason for the pause is empty: write a reason, or remove `paused`";
            self.fault(&format!("{at}.paused"), what);
        }
        if cluster.archives.is_empty() && cluster.snapshots.is_empty() {
            self.fault(
                at,
                "no backups are configured for this cluster: add `archives` or `snapshots`",
            );
        }
        let (mut places, mut names) = (BTreeSet::new(), BTreeSet::new());
        for (number, archive) in cluster.archives.iter().enumerate() {
            let at = format!("{at}.archives[{number}]");
            self.name(&format!("{at}.name"), &archive.name, &mut names);
            if !places.insert(whole(&archive.place)) {
                self.fault(
                    &format!("{at}.url"),
                    format!("archive {} is listed twice", archive.place),
                );
            }
            self.archive(&at, archive);
        }
        self.capture(&format!("{at}.capture"), cluster);
        self.looking(&format!("{at}.healthCheck"), cluster);
        let unattended = cluster.unattended.iter().flat_map(|it| it.faults(cluster));
        for (field, what) in unattended {
            self.fault(&format!("{at}.autoRecovery{field}"), what);
        }
        if let Some(defragment) = &cluster.defragment {
            let at = format!("{at}.defragment");
            let zone = defragment.time_zone.as_deref();
            self.schedule(&format!("{at}.schedule"), &defragment.schedule, zone);
            if defragment.free_percent > 100 {
                self.fault(&format!("{at}.freePercent"), "must be at most 100");
            }
        }
        let (mut names, mut files) = (BTreeSet::new(), BTreeSet::new());
        for (number, job) in cluster.snapshots.iter().enumerate() {
            let at = format!("{at}.snapshots[{number}]");
            self.name(&format!("{at}.name"), &job.name, &mut names);
            self.snapshots(&at, job);
            for (number, to) in job.to.iter().enumerate() {
                let at = format!("{at}.destinations[{number}]");
                if !files.insert(to) {
                    self.fault(&at, format!("snapshot destination {to} is listed twice"));
                }
                if places.contains(&whole(to)) {
                    let what = "is an archive, not a snapshot file: use capture.baseBackupSchedule to \
                         schedule its backups";
                    self.fault(&at, format!("{to} {what}"));
                }
                let is_in = |place: &String| to.starts_with(&format!("{place}/"));
                if let Some(place) = places.iter().find(|place| is_in(place)) {
                    self.fault(
                        &at,
                        format!(
                            "the snapshot destination is inside archive {place}: choose a \
                             location outside the archive"
                        ),
                    );
                }
            }
        }
    }

    fn reaching(&mut self, at: &str, cluster: &Cluster) {
        if cluster.endpoints.is_empty() && cluster.manifest.is_none() {
            self.fault(
                at,
                "no etcd endpoint is configured: set `endpoints`, or set `manifest` to the path \
                 of etcd's static pod manifest",
            );
        }
        for (number, endpoint) in cluster.endpoints.iter().enumerate() {
            let at = format!("{at}.endpoints[{number}]");
            match Endpoint::parse(endpoint, false) {
                Err(error) => self.fault(&at, error.to_string()),
                Ok(_) if !has_port(endpoint) => {
                    self.fault(
                        &at,
                        format!("endpoint \"{endpoint}\" has no port: add one, such as :2379"),
                    );
                }
                Ok(_) => {}
            }
        }
        if cluster.password.is_some() && cluster.user.is_none() {
            self.fault(&format!("{at}.password"), "password is set, but user is missing");
        }
        if cluster.cert.is_some() != cluster.key.is_some() {
            self.fault(at, "`cert` and `key` must be set together");
        }
        if let Some(member) = &cluster.member {
            self.member(&format!("{at}.member"), member);
        }
    }

    fn member(&mut self, at: &str, member: &LocalMember) {
        if member.peer_urls.is_empty() {
            self.fault(&format!("{at}.peerUrls"), "at least one peer URL is required");
        }
        self.whole_path(&format!("{at}.dataDir"), &member.data_dir.display().to_string());
        if let Some(wal_dir) = &member.wal_dir {
            self.whole_path(&format!("{at}.walDir"), &wal_dir.display().to_string());
        }
        let commands = [&member.start, &member.stop].into_iter().flatten().count();
        match (commands, &member.unit) {
            (1, _) => self.fault(at, "the `start` and `stop` commands must be set together"),
            (2, Some(_)) => {
                self.fault(
                    at,
                    "`unit` cannot be used with `start` and `stop`: set either the systemd unit \
                     or the two commands",
                );
            }
            _ => {}
        }
    }

    fn archive(&mut self, at: &str, archive: &Archive) {
        if let Err(error) = Place::parse(&archive.place) {
            self.fault(&format!("{at}.url"), error.to_string());
        }
        self.whole_path(&format!("{at}.url"), &archive.place);
        if let Some(prune) = &archive.prune {
            let zone = prune.time_zone.as_deref();
            self.schedule(&format!("{at}.prune.schedule"), &prune.schedule, zone);
            self.max_age(&format!("{at}.prune.retention"), &prune.keep);
            if prune.keep.is_empty() {
                self.fault(
                    &format!("{at}.prune.retention"),
                    "no retention rule is set: add one, such as daily: 7",
                );
            }
        }
        if let Some(verify) = &archive.verify {
            let zone = verify.time_zone.as_deref();
            self.schedule(&format!("{at}.verify.schedule"), &verify.schedule, zone);
        }
        if let Some(drill) = &archive.drill {
            self.drill(&format!("{at}.drill"), drill);
        }
        if let Some(files) = &archive.host_files {
            let at = format!("{at}.hostFiles");
            self.schedule(&format!("{at}.schedule"), &files.schedule, files.time_zone.as_deref());
            if files.host.as_ref().is_some_and(|host| !is_host(host)) {
                let what =
                    "invalid host name: use only letters, digits, dots, hyphens and underscores";
                self.fault(&format!("{at}.host"), what);
            }
            for (number, path) in files.paths.iter().enumerate() {
                self.whole_path(&format!("{at}.paths[{number}]"), &path.display().to_string());
            }
        }
    }

    fn destination(&mut self, at: &str, job: &Snapshots, to: &str) {
        if to.ends_with('/') || to.is_empty() {
            let what = "has no file name: add a name such as etcd-%Y%m%dT%H%M%SZ.db";
            self.fault(at, format!("\"{to}\" {what}"));
        }
        self.whole_path(at, to);
        let [one, other] = MOMENTS.map(|moment| fill_pattern(to, moment));
        let is_found = |name: &String| date_in(to, name).is_some();
        let keeps = is_dated(to) && !job.keep.is_empty();
        if keeps && other.as_ref().is_ok_and(|name| !is_found(name)) {
            let what = format!(
                "retention rules require a full date in the file name, but \"{to}\" has none: \
                     include the year, month and day, such as %Y%m%d"
            );
            self.fault(at, what);
        }
        let remedy = "% starts a date field such as %Y; write %% for a literal percent sign";
        match one {
            Err(what) => {
                self.fault(at, format!("invalid date pattern in \"{to}\": {what}; {remedy}"));
            }
            Ok(one) if is_dated(to) && other.is_ok_and(|other| other == one) => {
                self.fault(
                    at,
                    format!("the date pattern in \"{to}\" always produces the same name; {remedy}"),
                );
            }
            Ok(_) => {}
        }
    }

    fn max_age(&mut self, at: &str, keep: &Keep) {
        let Some(age) = keep.max_age else { return };
        if let Some(what) = aliases::conflict("maxAge").filter(|_| keep.ttl.is_some()) {
            self.fault(at, what);
        }
        if age.0 < Duration::from_secs(1) {
            self.fault(&format!("{at}.maxAge"), "must be at least 1s");
        }
    }

    fn drill(&mut self, at: &str, drill: &Drill) {
        self.schedule(&format!("{at}.schedule"), &drill.schedule, drill.time_zone.as_deref());
        for (number, probe) in drill.probes.iter().enumerate() {
            if let Err(what) = Probe::parse(probe) {
                self.fault(&format!("{at}.probes[{number}]"), what);
            }
        }
    }

    fn capture(&mut self, at: &str, cluster: &Cluster) {
        let capture = &cluster.capture;
        let zone = capture.time_zone.as_deref();
        if let Some(bases) =
            self.schedule(&format!("{at}.baseBackupSchedule"), &capture.bases, zone)
            && cluster.is_followed()
            && bases.shortest() < BASES_MIN
        {
            let what = format!(
                "schedule \"{}\" is too frequent: base backups must be at least 1m apart, because \
                 each one copies etcd's entire database. Continuous backup records the changes \
                 between them",
                capture.bases
            );
            self.fault(&format!("{at}.baseBackupSchedule"), what);
        }
        if capture.flush_interval.0.as_secs() < 1 {
            self.fault(&format!("{at}.flushInterval"), "must be at least 1s");
        }
        if capture.journal.0.get() < 16 << 20 {
            self.fault(&format!("{at}.journal"), "must be at least 16MiB");
        }
    }

    fn snapshots(&mut self, at: &str, job: &Snapshots) {
        let zone = job.time_zone.as_deref();
        if let Some(schedule) = self.schedule(&format!("{at}.schedule"), &job.schedule, zone)
            && job.jitter.0 >= schedule.shortest()
        {
            let what =
                "must be shorter than the interval between two runs, or runs would be skipped";
            self.fault(&format!("{at}.jitter"), what);
        }
        if job.to.is_empty() {
            self.fault(&format!("{at}.destinations"), "at least one destination is required");
        }
        for (number, to) in job.to.iter().enumerate() {
            self.destination(&format!("{at}.destinations[{number}]"), job, to);
        }
        if job.keep != Keep::default() && !job.to.iter().any(|to| is_dated(to)) {
            let what = "retention rules have no effect, because no destination has a date pattern and \
                 each run overwrites the previous snapshot";
            self.fault(&format!("{at}.retention"), what);
        }
        if let Err(what) = job.parsed_recipients() {
            self.fault(&format!("{at}.recipients"), what);
        }
        if job.unencrypted && !job.recipients.is_empty() {
            self.fault(
                &format!("{at}.unencrypted"),
                "this setting cannot be used with `recipients`: remove one of the two settings",
            );
        }
        self.max_age(&format!("{at}.retention"), &job.keep);
        if job.keep.log.is_some() {
            self.fault(
                &format!("{at}.retention.pitrWindow"),
                "applies only to archives, because snapshots have no change log",
            );
        }
    }

    /// Requires an absolute path or a URL, because the agent has no defined working directory.
    fn whole_path(&mut self, at: &str, place: &str) {
        if !place.contains("://") && !place.starts_with('/') {
            self.fault(at, format!("\"{place}\" must be an absolute path or a URL"));
        }
    }

    fn schedule(&mut self, at: &str, text: &str, zone: Option<&str>) -> Option<Schedule> {
        let parsed = Schedule::parse(text, zone);
        parsed.map_err(|what| self.fault(at, what)).ok()
    }
}

fn whole(place: &str) -> String {
    let whole = Place::parse(place).map_or_else(|_| place.to_owned(), |it| it.to_string());
    whole.trim_end_matches('/').to_owned()
}

/// Whether an endpoint has a port or is a Unix socket.
fn has_port(endpoint: &str) -> bool {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let port = rest.trim_end_matches('/').rsplit_once(':').map(|(_, port)| port);
    scheme.starts_with("unix")
        || port.is_some_and(|port| !port.is_empty() && port.bytes().all(|it| it.is_ascii_digit()))
}
