//! Names of restore points. A named base backup is kept until its name expires or is removed.

use super::Archive;
use crate::error::Error;
use crate::format::header::Moment;
use crate::json::{FORMAT_VERSION, MAX_JSON_BYTES, format_time, from_json, to_json};
use crate::names;
use crate::plan::entry::BaseEntry;
use crate::store::StoreErrorKind;
use serde::{Deserialize, Serialize};

/// The contents of `names/<name>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct NameFile {
    format: u16,
    /// The object name of the base backup.
    base: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request: Option<String>,
}

/// The name of a base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPoint {
    /// The name.
    pub name: String,
    /// The object name of the base backup.
    pub base: String,
    /// The time from which prune no longer keeps the backup for its name.
    pub expires: Option<Moment>,
    /// The ID of the request that created the name. Several agents may receive one request.
    pub request: Option<String>,
}

impl NamedPoint {
    /// The time at which a name that is given at `now` expires. A time after the year 9999 cannot be
    /// stored, so such a name never expires.
    pub fn expiry(now: Moment, keep_for: Option<std::time::Duration>) -> Option<Moment> {
        let millis = keep_for?.as_millis().try_into().unwrap_or(i64::MAX);
        let expires = now.0.saturating_add(millis);
        (expires <= jiff::Timestamp::MAX.as_millisecond()).then_some(Moment(expires))
    }

    /// Whether `request` may use this name: the name has expired, or the same request created it.
    pub fn is_available_to(&self, request: Option<&str>, now: Moment) -> bool {
        self.has_expired(now) || (request.is_some() && self.request.as_deref() == request)
    }

    /// Whether the name no longer keeps its backup.
    pub fn has_expired(&self, now: Moment) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Whether `object` is the named backup.
    fn is_of(&self, object: &str) -> bool {
        names::is_same_backup(&self.base, object)
    }

    /// Fails if the name has not expired, and none of `objects` is its backup. The name's file may
    /// be corrupt, so any backup may be the one that it should keep.
    pub(crate) fn ensure_backup_exists<'a>(
        &self,
        archive: &Archive,
        mut objects: impl Iterator<Item = &'a str>,
        now: Moment,
    ) -> Result<(), Error> {
        if self.has_expired(now) || objects.any(|object| self.is_of(object)) {
            return Ok(());
        }
        Err(Error::Json {
            object: archive.store().full_name(&names::point_name(&self.name)),
            fault: format!(
                "the restore point {:?} refers to a base backup that is not in the archive",
                self.name
            ),
        })
    }

    /// The named backup among `bases`.
    pub fn find<'a>(&self, bases: &'a [BaseEntry]) -> Option<&'a BaseEntry> {
        let exact = bases.iter().find(|base| base.name == self.base);
        exact.or_else(|| bases.iter().rfind(|base| self.is_of(&base.name)))
    }
}

impl Archive {
    /// All names, in alphabetical order, including expired ones.
    ///
    /// # Errors
    /// [`Error::Store`]; [`Error::Json`] if a name's file is corrupt.
    pub fn named_points(&self) -> Result<Vec<NamedPoint>, Error> {
        let listed = self.store().list(names::POINT_NAMES)?;
        let names = listed.iter().filter_map(|found| names::parse_point_name(&found.name));
        let mut all = Vec::new();
        for name in names {
            all.extend(self.named_point(name)?);
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// The point with this name, if the archive has it.
    ///
    /// # Errors
    /// As for [`Self::named_points`].
    pub fn named_point(&self, name: &str) -> Result<Option<NamedPoint>, Error> {
        let object = names::point_name(name);
        let bytes = match self.store().read(&object, MAX_JSON_BYTES) {
            Err(error) if error.kind == StoreErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        self.parse_named_point(name, &bytes).map(Some)
    }

    /// Parses the file of a name.
    pub(crate) fn parse_named_point(&self, name: &str, bytes: &[u8]) -> Result<NamedPoint, Error> {
        let object = self.store().full_name(&names::point_name(name));
        let NameFile { base, expires, request, .. } = from_json(&object, bytes)?;
        // Earlier releases stored a time after the year 9999 as an empty string.
        let expires = expires.filter(|text| !text.is_empty());
        let expires = expires.map(|text| text.parse::<jiff::Timestamp>()).transpose();
        let expires = expires.map_err(|error| Error::Json { object, fault: error.to_string() })?;
        let expires = expires.map(|at| Moment(at.as_millisecond()));
        Ok(NamedPoint { name: name.to_owned(), base, expires, request })
    }

    /// Stores a name. Returns false if another backup has it, and it has not expired.
    ///
    /// # Errors
    /// As for [`Self::named_points`].
    pub fn add_name(&self, point: &NamedPoint, now: Moment) -> Result<bool, Error> {
        let NamedPoint { name, base, expires, request } = point.clone();
        let file =
            NameFile { format: FORMAT_VERSION, base, expires: expires.map(format_time), request };
        let create = || match self.store().create(&names::point_name(&name), to_json(&file)) {
            Err(error) if error.kind == StoreErrorKind::Exists => Ok(false),
            created => created.map(|()| true),
        };
        if create()? {
            return Ok(true);
        }
        match self.named_point(&name)? {
            Some(other) if !other.has_expired(now) => {
                Ok(other == *point || other.is_available_to(point.request.as_deref(), now))
            }
            _ => {
                self.remove_name(&name)?;
                Ok(create()?)
            }
        }
    }

    /// Removes a name. The backup stays until prune deletes it.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn remove_name(&self, name: &str) -> Result<(), Error> {
        Ok(self.store().remove(&names::point_name(name))?)
    }
}
