//! Reads the lifecycle configuration of a bucket, and finds the rules that cover an archive.

use super::sample::{NEEDED, NeededObject};
use super::{Expiry, NoAnswer, answer};
use crate::names;
use crate::store::http::RequestError;
use crate::store::{StoreInner, cold};
use bytes::Bytes;
use http::{HeaderMap, Method};
use jiff::Timestamp;
use rekindle_os::text::error_chain;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// No object of an archive is larger than this, in bytes.
const MAX_OBJECT_BYTES: u64 = 1 << 30;
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// What is known of a bucket's lifecycle configuration.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lifecycle {
    /// The storage has no such request, refuses it, or answers in another format.
    Unreadable,
    /// All rules of the bucket.
    Rules(Vec<Rule>),
}

/// A lifecycle rule, as it concerns one archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rule {
    pub id: Option<String>,
    /// When the rule deletes current objects, or moves them to cold storage. `None` if it affects none
    /// that the archive needs.
    pub due: Option<Due>,
    /// The cold storage class, if the rule moves the objects.
    pub storage_class: Option<String>,
    /// The prefix of the selected objects, relative to the archive.
    pub prefix: String,
    /// The rule selects the sizes between these two, in bytes.
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
    pub created_before: Option<Timestamp>,
    /// Whether the rule selects only objects with a tag. Rekindle sets none.
    pub needs_tag: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    AfterDays(u32),
    At(Timestamp),
}

impl Lifecycle {
    /// The rules that will delete or move objects of the archive, even if none of those exists yet.
    pub(super) fn covering_rules(&self) -> Vec<Rule> {
        self.rules().iter().filter(|rule| rule.due.is_some() && !rule.needs_tag).cloned().collect()
    }

    /// Whether an announcement names a rule that is harmless for the archive. Some servers announce
    /// rules for noncurrent versions.
    pub(super) fn refutes(&self, expiry: &Expiry) -> bool {
        let is_harmless = |rule: &Rule| rule.id == expiry.rule && rule.due.is_none();
        expiry.rule.is_some() && self.rules().iter().any(is_harmless)
    }

    fn rules(&self) -> &[Rule] {
        match self {
            Self::Unreadable => &[],
            Self::Rules(rules) => rules,
        }
    }
}

impl Rule {
    fn selects(&self, object: &NeededObject) -> bool {
        object.name.starts_with(&self.prefix)
            && self.larger_than.is_none_or(|bytes| object.bytes > bytes)
            && self.smaller_than.is_none_or(|bytes| object.bytes < bytes)
            && self.selects_time(object.created)
    }

    fn selects_time(&self, created: Timestamp) -> bool {
        self.created_before.is_none_or(|limit| created < limit)
    }
}

/// The earliest deletion of one of `objects`, or of an object that is created `now`.
pub(super) fn first_expiry(
    rules: &[Rule],
    objects: &[NeededObject],
    now: Timestamp,
) -> Option<Expiry> {
    let expiry = |rule: &Rule| {
        let date = match rule.due? {
            Due::At(date) => date,
            Due::AfterDays(days) => {
                let selected = objects.iter().filter(|object| rule.selects(object));
                let created = selected.map(|object| object.created).min();
                let created = created.or(Some(now).filter(|now| rule.selects_time(*now)))?;
                // S3 rounds up to the next midnight UTC.
                let day = created.as_second().div_euclid(DAY_SECONDS) + i64::from(days) + 1;
                Timestamp::from_second(day * DAY_SECONDS).unwrap_or(Timestamp::MAX)
            }
        };
        Some(Expiry { date, rule: rule.id.clone(), storage_class: rule.storage_class.clone() })
    };
    rules.iter().filter_map(expiry).min()
}

/// Reads the bucket's rules with one request.
pub(super) async fn read(store: &StoreInner, requests: &mut u32) -> Result<Lifecycle, NoAnswer> {
    *requests += u32::from(store.gcs.is_some() || store.s3.is_some());
    if let Some(bucket) = &store.gcs {
        let json = answer(bucket.read_lifecycle()).await?;
        return Ok(
            json.map_or(Lifecycle::Unreadable, |json| super::gcs::parse(&json, &bucket.root))
        );
    }
    let Some(s3) = &store.s3 else { return Ok(Lifecycle::Unreadable) };
    let query = [("lifecycle", "")];
    let request = s3.request(Method::GET, None, &query, HeaderMap::new(), Bytes::new());
    Ok(match answer(request).await? {
        Ok((_, body)) => parse(&String::from_utf8_lossy(&body), &s3.key("")),
        Err(error) if has_no_rules(&error) => Lifecycle::Rules(Vec::new()),
        Err(_) => Lifecycle::Unreadable,
    })
}

fn has_no_rules(error: &object_store::Error) -> bool {
    error_chain(error).any(|layer| match layer.downcast_ref() {
        Some(RequestError::Response(response)) => response.code == "NoSuchLifecycleConfiguration",
        _ => false,
    })
}

/// A response without rules is some other document.
#[derive(Deserialize)]
struct ConfigurationXml {
    #[serde(rename = "Rule")]
    rules: Vec<RuleXml>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RuleXml {
    #[serde(rename = "ID")]
    id: Option<String>,
    status: String,
    /// The older form of a filter.
    prefix: Option<String>,
    filter: Option<FilterXml>,
    expiration: Option<ActionXml>,
    #[serde(default)]
    transition: Vec<ActionXml>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct FilterXml {
    prefix: Option<String>,
    object_size_greater_than: Option<u64>,
    object_size_less_than: Option<u64>,
    #[serde(default)]
    tag: Vec<IgnoredAny>,
    and: Option<Box<FilterXml>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ActionXml {
    storage_class: Option<String>,
    days: Option<u32>,
    date: Option<Timestamp>,
}

/// Parses a configuration for the archive whose keys start with `root`.
fn parse(xml: &str, root: &str) -> Lifecycle {
    match quick_xml::de::from_str::<ConfigurationXml>(xml) {
        Ok(found) => Lifecycle::Rules(found.rules.into_iter().map(|it| it.resolve(root)).collect()),
        Err(_) => Lifecycle::Unreadable,
    }
}

impl RuleXml {
    fn resolve(self, root: &str) -> Rule {
        let mut outer = self.filter.unwrap_or_default();
        let inner = outer.and.take().unwrap_or_default();
        let prefixes = [inner.prefix, outer.prefix, self.prefix];
        let prefix = prefixes.into_iter().flatten().max_by_key(String::len).unwrap_or_default();
        let prefix = relative_prefix(&prefix, root);
        // Some servers return a zero for a limit that is not set.
        let is_set = |bytes: &u64| *bytes > 0;
        let larger_than = inner.object_size_greater_than.or(outer.object_size_greater_than);
        let smaller_than = inner.object_size_less_than.or(outer.object_size_less_than);
        let expiration = self.expiration.and_then(|expiration| {
            let days = expiration.days.filter(|days| *days > 0);
            Some((days.map(Due::AfterDays).or(expiration.date.map(Due::At))?, None))
        });
        let transitions = self.transition.into_iter().filter_map(|transition| {
            let class = transition.storage_class.filter(|it| cold::S3_CLASSES.contains(&&**it))?;
            let days = Due::AfterDays(transition.days.unwrap_or_default());
            Some((transition.date.map_or(days, Due::At), Some(class)))
        });
        let (due, storage_class) = transitions.chain(expiration).min().unzip();
        let is_relevant = self.status.eq_ignore_ascii_case("Enabled")
            && prefix.is_some()
            && larger_than.is_none_or(|bytes| bytes < MAX_OBJECT_BYTES);
        Rule {
            id: self.id.filter(|id| !id.is_empty()),
            due: due.filter(|_| is_relevant),
            storage_class: storage_class.flatten(),
            created_before: None,
            prefix: prefix.unwrap_or_default().to_owned(),
            larger_than: larger_than.filter(is_set),
            smaller_than: smaller_than.filter(is_set),
            needs_tag: !inner.tag.is_empty() || !outer.tag.is_empty(),
        }
    }
}

/// A rule's prefix relative to the archive whose keys start with `root`. `None` if no object that restore
/// points need can have it.
pub(super) fn relative_prefix<'a>(prefix: &'a str, root: &str) -> Option<&'a str> {
    let prefix = if root.starts_with(prefix) { "" } else { prefix.strip_prefix(root)? };
    let selects = |part: &str| {
        let is_inside = prefix.strip_prefix(part).is_some_and(|rest| rest.starts_with('/'));
        part.starts_with(prefix) || (is_inside && part != names::ARCHIVE)
    };
    NEEDED.into_iter().any(selects).then_some(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAYS: &str = "<Expiration><Days>30</Days></Expiration>";

    fn lifecycle(rule: &str) -> Lifecycle {
        let rule = format!("<Rule><ID>a</ID><Status>Enabled</Status>{rule}</Rule>");
        parse(&format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"), "etcd/")
    }

    fn covers(rule: &str) -> bool {
        let lifecycle = lifecycle(rule);
        assert_ne!(lifecycle, Lifecycle::Unreadable, "{rule}");
        !lifecycle.covering_rules().is_empty()
    }

    #[test]
    fn a_prefix_must_select_a_needed_object() {
        for (want, prefixes) in [
            (true, &["", "e", "etcd", "etcd/", "etcd/t", "etcd/timelines/1", "etcd/records/"][..]),
            (false, &["other/", "etcd-snapshots/", "etcd/snapshots/", "etcd/host-1", "/etcd"]),
            (false, &["etcd/probe/", "etcd/records/main/"]),
        ] {
            for prefix in prefixes {
                let prefix = format!("<Prefix>{prefix}</Prefix>");
                let and = format!("<And>{prefix}<ObjectSizeLessThan>9</ObjectSizeLessThan></And>");
                assert_eq!(covers(&format!("{prefix}{DAYS}")), want, "{prefix}");
                for filter in [&prefix, &and] {
                    assert_eq!(
                        covers(&format!("<Filter>{filter}</Filter>{DAYS}")),
                        want,
                        "{filter}"
                    );
                }
            }
        }
    }

    #[test]
    fn only_the_expiration_of_current_objects_counts() {
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        let above = |bytes: u64| format!("<ObjectSizeGreaterThan>{bytes}</ObjectSizeGreaterThan>");
        for (filter, want) in [
            (String::new(), true),
            (above(1 << 20), true),
            (above(1 << 30), false),
            (tag.to_owned(), false),
            (format!("<And>{tag}{tag}</And>"), false),
        ] {
            assert_eq!(covers(&format!("<Filter>{filter}</Filter>{DAYS}")), want, "{filter}");
        }
        let versions = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>\
            </Expiration><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
            </NoncurrentVersionExpiration>";
        assert!(!covers(versions));
        let announced = Expiry::deletion(Timestamp::MAX, Some("a".to_owned()));
        assert!(lifecycle(versions).refutes(&announced));
        assert!(!lifecycle(&format!("<Filter>{tag}</Filter>{DAYS}")).refutes(&announced));
        let disabled = format!("<C><Rule><Status>Disabled</Status>{DAYS}</Rule></C>");
        assert_eq!(parse(&disabled, "").covering_rules(), []);
    }

    #[test]
    fn a_transition_counts_if_it_makes_objects_unreadable() {
        let to = |days: u32, class: &str| {
            format!(
                "<Transition><Days>{days}</Days><StorageClass>{class}</StorageClass></Transition>"
            )
        };
        for (actions, want) in [
            (to(0, "GLACIER"), Some(Some("GLACIER"))),
            (to(9, "STANDARD_IA") + &to(20, "DEEP_ARCHIVE") + DAYS, Some(Some("DEEP_ARCHIVE"))),
            (to(9, "GLACIER_IR") + DAYS, Some(None)),
            (to(9, "GLACIER_IR"), None),
            (to(9, "GLACIER").replace("Transition", "NoncurrentVersionTransition"), None),
        ] {
            let expiry =
                first_expiry(&lifecycle(&actions).covering_rules(), &[], Timestamp::UNIX_EPOCH);
            assert_eq!(expiry.as_ref().map(|it| it.storage_class.as_deref()), want, "{actions}");
        }
    }

    #[test]
    fn another_document_is_not_a_configuration() {
        let gcs = "<C><Rule><Action><Delete/></Action></Rule></C>";
        for xml in ["", "<", "<ListBucketResult><Name>b</Name></ListBucketResult>", gcs] {
            assert_eq!(parse(xml, ""), Lifecycle::Unreadable, "{xml}");
        }
    }

    #[test]
    fn the_date_is_that_of_the_oldest_selected_object() {
        let time = |text: &str| text.parse::<Timestamp>().unwrap();
        let object =
            |name: &str, created| NeededObject { name: name.to_owned(), bytes: 1, created };
        let objects = [
            object("archive.json", time("2030-01-01T10:30Z")),
            object("timelines/1", time("2030-01-10T10:30Z")),
        ];
        let date = |rule: &str| {
            let rules = lifecycle(rule).covering_rules();
            first_expiry(&rules, &objects, time("2030-01-20T10:30Z")).unwrap().date
        };
        let below = |prefix: &str| date(&format!("<Prefix>etcd/{prefix}</Prefix>{DAYS}"));
        assert_eq!(below(""), time("2030-02-01T00:00Z"));
        assert_eq!(below("timelines/"), time("2030-02-10T00:00Z"));
        assert_eq!(below("host/"), time("2030-02-20T00:00Z"));
        let fixed = "<Expiration><Date>2031-01-01T00:00:00.000Z</Date></Expiration>";
        assert_eq!(date(fixed), time("2031-01-01T00:00Z"));
        assert_eq!(date("<Expiration><Days>4000000000</Days></Expiration>"), Timestamp::MAX);
    }
}
