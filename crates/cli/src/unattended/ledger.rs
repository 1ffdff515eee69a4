//! The ledger through which hosts coordinate automatic recovery. Each object is created once and
//! signed by its author.
//!
//! Invariant: an object is accepted only if a known host signed it, and no host can write in the
//! name of another.

use super::said::{Hello, Pages, bad};
use crate::archive::open_configured;
use crate::failure::{Code, Failure};
use rekindle_agent::config::{Cluster, Unattended};
use rekindle_archive::{Probe, Signer, SigningKey, Store, StoreFaultKind, stated};
use serde::Serialize;
use std::collections::BTreeMap;

const FOLDER: &str = "recovery/unattended";
/// Size limit of a ledger object, in bytes.
const BYTES_MAX: u64 = 1 << 20;

pub(super) struct Ledger {
    pub store: Store,
    folder: String,
    key: SigningKey,
    roster: BTreeMap<String, Signer>,
    /// Earlier keys of the hosts. Objects signed with these keys stay valid.
    former: Vec<(String, Signer)>,
    /// Cache of verified objects by name. Objects never change.
    known: BTreeMap<String, Vec<u8>>,
}

impl Ledger {
    pub(super) fn open(cluster: &Cluster, settings: &Unattended) -> Result<Self, Failure> {
        let archive = cluster.archives.iter().find(|archive| archive.name == settings.archive);
        let archive = archive.ok_or_else(|| {
            Failure::usage("autoRecovery.archive does not name a configured archive")
        })?;
        let key = crate::archive::read_signing_key(&settings.signing_key)?;
        let mut roster = BTreeMap::new();
        for host in &settings.hosts {
            let signer = host.key.parse::<Signer>();
            let signer = signer.map_err(|fault| {
                Failure::usage(format!(
                    "invalid public key for host {} in autoRecovery.hosts: {fault}",
                    host.name
                ))
            })?;
            roster.insert(host.name.clone(), signer);
        }
        let store = open_configured(archive)?.store().clone();
        let folder = format!("{FOLDER}/{}", cluster.name);
        let (former, known) = Default::default();
        Ok(Self { store, folder, key, roster, former, known })
    }

    /// Checks that this host's signing key matches its public key in the configuration.
    pub(super) fn check_key(&self, own: &str) -> Result<(), Failure> {
        match self.roster.get(own) {
            Some(signer) if *signer == self.key.public() => Ok(()),
            Some(_) => Err(Failure::usage(format!(
                "signing key mismatch: this host's key is not the key of {own} in \
                 autoRecovery.hosts"
            ))
            .remedy(format!(
                "use the correct signing key, or configure this host's public key, which is {}",
                self.key.public()
            ))),
            None => Err(Failure::usage(format!(
                "this host's member {own} is missing from autoRecovery.hosts"
            ))),
        }
    }

    /// Checks that the storage creates each object only once and shows it to all readers
    /// immediately.
    pub(super) fn probe(&self) -> Result<(), Failure> {
        let probe = Probe::run(&self.store, &format!("unattended-{}", std::process::id()))?;
        let fault =
            probe.findings.iter().find_map(|it| Some((it.wanted.words(), it.fault.as_ref()?)));
        fault.map_or(Ok(()), |(wanted, why)| {
            Err(Failure::refused(format!(
                "cannot use {} to coordinate automatic recovery: {wanted}: {why}",
                self.store.place()
            ))
            .remedy("set autoRecovery.archive to an archive on a different storage backend"))
        })
    }

    pub(super) fn read(&mut self) -> Result<Pages, Failure> {
        let mut unread = Vec::new();
        for listed in self.store.list(&self.folder)? {
            if !self.known.contains_key(&listed.name) {
                let object = self.store.read(&listed.name, BYTES_MAX)?;
                unread.push((listed.name, object));
            }
        }
        // Each host's registration lists the keys that it knows, so objects signed with earlier
        // keys are accepted after a few passes.
        let mut left = usize::MAX;
        while unread.len() < left {
            left = unread.len();
            unread.retain(|(name, object)| !self.understands(name, object));
        }
        if let Some((name, object)) = unread.first() {
            self.believed(name, object)?;
        }
        let mut pages = Pages::default();
        for (name, said) in &self.known {
            pages
                .add(&self.parts(name), said)
                .map_err(|why| bad(&self.store.full_name(name), &why))?;
        }
        Ok(pages)
    }

    /// Caches the object if a known host signed it, and returns whether it did.
    fn understands(&mut self, name: &str, object: &[u8]) -> bool {
        let Ok(said) = self.believed(name, object) else { return false };
        if let ["hosts", ..] = *self.parts(name)
            && let Ok(hello) = serde_json::from_slice::<Hello>(&said)
        {
            let keys = hello.hosts.into_iter();
            let keys = keys.filter_map(|(host, _, key)| Some((host, key.parse().ok()?)));
            self.former.extend(keys);
        }
        self.known.insert(name.to_owned(), said);
        true
    }

    fn parts<'a>(&self, name: &'a str) -> Vec<&'a str> {
        let below = name.strip_prefix(&self.folder).unwrap_or(name);
        below.split('/').filter(|part| !part.is_empty()).collect()
    }

    fn believed(&self, name: &str, object: &[u8]) -> Result<Vec<u8>, Failure> {
        let bad = |why: &str| bad(&self.store.full_name(name), why);
        let (signer, said) = stated(name, object)
            .ok_or_else(|| bad("the stored recovery record has no valid signature"))?;
        let mut keys = self.roster.iter().chain(self.former.iter().map(|(host, key)| (host, key)));
        let host = keys.find(|(_, known)| **known == signer).map(|(host, _)| &**host);
        let host = host.ok_or_else(|| {
            bad("the stored recovery record is not signed by any configured host")
        })?;
        // Only a host itself may sign objects about its own state.
        let of_itself = match *self.parts(name) {
            ["hosts", of, _]
            | [_, "suspects" | "answers", of, _]
            | [_, "votes" | "published" | "begun", of] => Some(of),
            _ => None,
        };
        match of_itself.filter(|of| *of != host) {
            Some(_) => Err(bad(&format!(
                "the stored recovery record belongs to another host, but is signed by {host}"
            ))),
            None => Ok(said.to_vec()),
        }
    }

    /// Creates a signed object. Returns false if the name already exists.
    pub(super) fn say(&self, name: &str, said: &impl Serialize) -> Result<bool, Failure> {
        let name = format!("{}/{name}", self.folder);
        let mut text = serde_json::to_vec(said)
            .map_err(|error| Failure::new(Code::Failed, format!("writing {name}: {error}")))?;
        text.push(b'\n');
        match self.store.create(&name, self.key.state(&name, &text)) {
            Ok(()) => Ok(true),
            Err(fault) if fault.kind == StoreFaultKind::Exists => Ok(false),
            Err(fault) => Err(fault.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ledger(store: &Store, key: SigningKey, roster: &BTreeMap<String, Signer>) -> Ledger {
        let (former, known) = Default::default();
        let folder = format!("{FOLDER}/prod");
        Ledger { store: store.clone(), folder, key, roster: roster.clone(), former, known }
    }

    /// An attacker with write access to the storage can block a recovery, but cannot impersonate a
    /// host.
    #[test]
    fn what_no_host_has_signed_for_itself_is_not_believed() {
        let keys = ["a", "b", "stranger"].map(|name| (name, SigningKey::generate().unwrap()));
        let of = |(name, key): &(&str, SigningKey)| ((*name).to_owned(), key.public());
        let roster: BTreeMap<_, _> = keys.iter().take(2).map(of).collect();
        let [(_, a), (_, b), (_, stranger)] = keys;
        let check = |key: SigningKey, name: &str, want: Option<&str>| {
            let store = Store::memory().unwrap();
            let said = ledger(&store, key, &roster).say(name, &json!({}));
            assert!(said.unwrap());
            let own = SigningKey::generate().unwrap();
            let mut reader = ledger(&store, own, &roster);
            let read = reader.read().err().map(|failure| failure.what).unwrap_or_default();
            assert!(want.map_or(read.is_empty(), |want| read.contains(want)), "{name}: {read}");
        };
        check(a, "00000/suspects/a/00000", Some("stuck"));
        check(b, "00000/votes/a", Some("signed by b"));
        check(stranger, "00000/decision", Some("not signed by any configured host"));
    }
}
