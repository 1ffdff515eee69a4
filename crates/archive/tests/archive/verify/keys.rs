//! For corrupt or missing key files, verification reports the affected data and checks the rest,
//! and a copy can repair them.

use super::copies::{request, run};
use super::fixture::{Fixture, Outcome, verify};
use crate::keyspaces::unwatched;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, EncryptionMode, Error, FindingKind, Identity, Protection, RekeyRequest, Store,
    Transfer, Verdict,
};
use std::slice::from_ref;

/// An archive in which revisions 5 and 9 were sealed to the first generation of keys, and 12 to the second, which shares
/// nothing with them.
struct Sealed {
    fixture: Fixture,
    owner: Identity,
}

impl Sealed {
    fn new() -> Self {
        let [owner, other] = [Identity::generate(), Identity::generate()];
        let sealing = EncryptionMode::Recipients(vec![owner.public(), other.public()]);
        let protection = Protection { encryption: sealing, signers: Vec::new() };
        let archive = Archive::init(Store::memory().unwrap(), Moment(0), &protection).unwrap();
        let fixture = Fixture::of(archive.with_identities(from_ref(&owner)).unwrap());
        let mut this = Self { fixture, owner };
        this.rekey(RekeyRequest { remove: vec![other.public()], ..RekeyRequest::default() });
        this.fixture.spool = tempfile::tempdir().unwrap();
        this.fixture.save(12);
        this
    }

    fn rekey(&mut self, request: RekeyRequest) {
        let plan = self.fixture.archive.plan_rekey(&request).unwrap();
        self.fixture.archive.rekey(&plan, Moment(10_000)).unwrap();
        self.fixture.archive = self.opened_by(&self.owner).unwrap();
    }

    /// Opens the archive as a new process with this identity would.
    fn opened_by(&self, identity: &Identity) -> Result<Archive, Error> {
        Archive::open(self.store().clone())?.with_identities(from_ref(identity))
    }

    fn verify(&self) -> Verdict {
        verify(&self.opened_by(&self.owner).unwrap(), request(None)).unwrap()
    }

    fn store(&self) -> &Store {
        self.fixture.archive.store()
    }

    /// The names of a generation's encrypted key files.
    fn keys(&self, generation: u32) -> Vec<String> {
        let begin = format!("keys/{generation:020}-");
        let names = self.store().list("keys").unwrap().into_iter().map(|found| found.name);
        names.filter(|name| name.starts_with(&begin)).collect()
    }

    fn damage(&self, name: &str) {
        let mut bytes = self.fixture.read(name);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.fixture.put(name, Some(&bytes));
    }

    fn copy(&self) -> Archive {
        let archive = &self.fixture.archive;
        let to = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
        let transfer = Transfer::copy(archive, to.store(), &request(None)).unwrap();
        assert_eq!(run(transfer, false).unwrap().skipped, []);
        to
    }

    /// Repairs the archive from a copy, as `rekindle archive repair` does.
    fn repair(&self, copy: &Archive) -> Vec<String> {
        let (owner, own) = (from_ref(&self.owner), self.store());
        let archive = Archive::open(own.clone()).unwrap();
        let archive = archive.with_identities_or_copy(owner, copy.store()).unwrap();
        let copy = copy.clone().with_identities_or_copy(owner, own).unwrap();
        let verdict = verify(&archive, request(None)).unwrap();
        let transfer =
            Transfer::repair(&archive, &verdict, &copy, &request(None), unwatched()).unwrap();
        let names = transfer.items().iter().map(|item| item.name.clone()).collect();
        assert_eq!(run(transfer, false).unwrap().skipped, []);
        names
    }
}

/// If an old key is lost, verification still gives a verdict on the data that the newer keys
/// decrypt.
#[test]
fn lost_old_key_does_not_affect_newer_generations() {
    let sealed = Sealed::new();
    crate::keyspaces::remove_copies(sealed.fixture.archive.store());
    assert_eq!(Outcome::of(Ok(sealed.verify())), Outcome::Good);
    let [key] = &sealed.keys(1)[..] else { panic!("one") };
    let whole = sealed.fixture.read(key);
    sealed.damage(key);
    let verdict = sealed.verify();
    assert!(verdict.findings.iter().any(|found| found.object == *key), "{verdict:?}");
    assert_eq!(Outcome::of(Ok(verdict)), Outcome::Remains(vec![12]));
    sealed.fixture.put(key, None);
    let verdict = sealed.verify();
    let told = &verdict.findings[0].reason;
    assert!(told.contains("generation 1") && told.contains("is missing"), "{told}");
    assert_eq!(Outcome::of(Ok(verdict)), Outcome::Remains(vec![12]));
    sealed.fixture.put(key, Some(&whole));
    assert_eq!(Outcome::of(Ok(sealed.verify())), Outcome::Good);
}

/// Verification by one recipient detects that a corrupt key file locks another recipient out.
#[test]
fn corrupt_key_of_another_recipient_is_found_and_repaired() {
    let (mut sealed, third) = (Sealed::new(), Identity::generate());
    let before = sealed.keys(2);
    sealed.rekey(RekeyRequest { add: vec![third.public()], ..RekeyRequest::default() });
    let added = sealed.keys(2).into_iter().find(|name| !before.contains(name)).unwrap();
    let copy = sealed.copy();
    sealed.damage(&added);
    let verdict = sealed.verify();
    let [found] = &verdict.findings[..] else { panic!("{verdict:?}") };
    assert_eq!(
        (found.kind, &found.object, found.affected_bases.len()),
        (FindingKind::Lost, &added, 0)
    );
    assert_eq!(sealed.repair(&copy), [added]);
    let archive = sealed.opened_by(&third).unwrap();
    assert_eq!(Outcome::of(verify(&archive, request(None))), Outcome::Good);
}

/// A repair can start even if missing key files prevent opening the archive.
#[test]
fn archive_without_key_files_is_repaired() {
    let sealed = Sealed::new();
    let copy = sealed.copy();
    crate::keyspaces::remove_copies(sealed.fixture.archive.store());
    let keys = [sealed.keys(1), sealed.keys(2)].concat();
    keys.iter().for_each(|key| sealed.fixture.put(key, None));
    let gone = sealed.opened_by(&sealed.owner).unwrap_err();
    assert!(matches!(gone, Error::KeyFileMissing { .. }), "{gone}");
    assert_eq!(sealed.repair(&copy), keys);
    assert_eq!(Outcome::of(Ok(sealed.verify())), Outcome::Good);
}

#[test]
fn corrupt_key_is_not_copied() {
    let sealed = Sealed::new();
    let [key] = &sealed.keys(1)[..] else { panic!("one") };
    sealed.damage(key);
    let archive = &sealed.fixture.archive;
    crate::keyspaces::remove_copies(archive.store());
    let to = archive.open_or_init_copy(Store::memory().unwrap()).unwrap();
    let transfer = Transfer::copy(archive, to.store(), &request(None)).unwrap();
    let left = run(transfer, false).unwrap().skipped;
    let left: Vec<_> = left.iter().map(|left| &left.name).collect();
    assert_eq!(left, [key]);
    let copied = to.store().list("keys").unwrap();
    assert!(copied.iter().all(|found| found.name != *key), "{copied:?}");
}
