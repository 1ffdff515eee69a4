//! Members and clusters: their IDs, URLs and JSON encoding.
//!
//! Source: etcd `server/etcdserver/api/membership/{member,cluster}.go`,
//! `client/pkg/types/{urls,urlsmap,id}.go`.

use crate::ids::{ClusterId, MemberId};
use serde_json::Value;
use sha1::{Digest, Sha1};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

/// A URL at which a member listens, in the form that etcd accepts: `http://host:port` or
/// `https://host:port` without a path, `unix://…` or `unixs://…`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url(String);

/// Why a text is not a valid member URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("URL \"{url}\" {fault}")]
pub struct UrlFault {
    /// The invalid URL.
    pub url: String,
    /// The rule that the URL breaks.
    pub fault: &'static str,
}

impl Url {
    /// Parses a URL by etcd's rules. Surrounding whitespace is removed.
    pub fn parse(text: &str) -> Result<Self, UrlFault> {
        let text = text.trim();
        let fault = |fault| UrlFault { url: text.to_owned(), fault };
        let (scheme, rest) = text.split_once("://").ok_or_else(|| fault("has no scheme"))?;
        let scheme = scheme.to_ascii_lowercase();
        if rest.chars().any(|c| c.is_whitespace() || c.is_control()) {
            return Err(fault("contains whitespace or control characters"));
        }
        match scheme.as_str() {
            "http" | "https" => {
                if rest.contains(['/', '?', '#']) {
                    return Err(fault("must not contain a path"));
                }
                let (host, port) = host_and_port(rest)
                    .ok_or_else(|| fault("does not have the form \"host:port\""))?;
                if host.is_empty() || port.is_empty() || !port.bytes().all(|b| b.is_ascii_digit()) {
                    return Err(fault("does not have the form \"host:port\""));
                }
            }
            "unix" | "unixs" => {}
            _ => return Err(fault("must have the scheme http, https, unix or unixs")),
        }
        Ok(Self(format!("{scheme}://{rest}")))
    }

    /// The URL as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host and port of an http or https URL. An IPv6 host is returned without brackets.
    pub fn host_and_port(&self) -> Option<(&str, &str)> {
        let (scheme, rest) = self.0.split_once("://")?;
        scheme.starts_with("http").then(|| host_and_port(rest))?
    }
}

fn host_and_port(authority: &str) -> Option<(&str, &str)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, port) = rest.split_once("]:")?;
        return Some((host, port));
    }
    let (host, port) = authority.rsplit_once(':')?;
    (!host.contains(':')).then_some((host, port))
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The value of `--initial-cluster`: the peer URLs of each member, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    peers: BTreeMap<String, Vec<Url>>,
}

/// Why an initial cluster is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterFault {
    /// The list has no members.
    #[error("the initial cluster list is empty")]
    Empty,
    /// An entry does not have the form `name=url`.
    #[error("invalid initial cluster entry \"{part}\": expected NAME=URL")]
    NotNamed {
        /// The invalid entry.
        part: String,
    },
    /// A peer URL that etcd does not accept.
    #[error("invalid peer URL for member {name} in the initial cluster: {fault}")]
    Url {
        /// The name of the member.
        name: String,
        /// Why the URL is invalid.
        fault: UrlFault,
    },
    /// A peer URL appears twice.
    #[error("peer URL {url} is used twice in the initial cluster")]
    Duplicate {
        /// The URL.
        url: Url,
    },
    /// Two members have the same computed ID, or one has the ID 0.
    #[error("two members would have the same ID {id}; choose a different --initial-cluster-token")]
    SameId {
        /// The duplicate or zero ID.
        id: MemberId,
    },
}

impl InitialCluster {
    /// Parses `name=url,name=url`. A repeated name gives that member several URLs.
    pub fn parse(text: &str) -> Result<Self, ClusterFault> {
        let mut peers: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, url) = part
                .split_once('=')
                .filter(|(name, _)| !name.is_empty())
                .ok_or_else(|| ClusterFault::NotNamed { part: part.to_owned() })?;
            let url = Url::parse(url)
                .map_err(|fault| ClusterFault::Url { name: name.to_owned(), fault })?;
            peers.entry(name.to_owned()).or_default().push(url);
        }
        if peers.is_empty() {
            return Err(ClusterFault::Empty);
        }
        let mut all: Vec<_> = peers.values().flatten().collect();
        all.sort();
        if let Some([url, _]) = all.array_windows().find(|[a, b]| a == b) {
            return Err(ClusterFault::Duplicate { url: (*url).clone() });
        }
        peers.values_mut().for_each(|urls| urls.sort());
        Ok(Self { peers })
    }

    /// Names with their peer URLs, both sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[Url])> {
        self.peers.iter().map(|(name, urls)| (name.as_str(), urls.as_slice()))
    }

    /// The peer URLs of a member.
    pub fn peer_urls(&self, name: &str) -> Option<&[Url]> {
        self.peers.get(name).map(Vec::as_slice)
    }

    /// Computes the member IDs and the cluster ID for this `--initial-cluster-token`.
    pub fn with_token(&self, token: &str) -> Result<Cluster, ClusterFault> {
        let mut members: Vec<_> = self
            .iter()
            .map(|(name, urls)| Member {
                id: member_id(urls, token),
                name: name.to_owned(),
                peer_urls: urls.iter().map(Url::to_string).collect(),
                client_urls: Vec::new(),
                is_learner: false,
            })
            .collect();
        members.sort_by_key(|member| member.id);
        let same = members.array_windows().find(|[a, b]| a.id == b.id).map(|[a, _]| a.id);
        let zero = members.iter().map(|member| member.id).find(|id| id.0 == 0);
        if let Some(id) = same.or(zero) {
            return Err(ClusterFault::SameId { id });
        }
        let id = ClusterId::of_members(members.iter().map(|member| member.id));
        Ok(Cluster { id, token: token.to_owned(), members })
    }

    /// Like [`Self::with_token`], but the member IDs come from `member_token` if there is one.
    ///
    /// An etcd without data exits if a peer already lists the ID that its own token gives it
    /// (`cluster_util.go`, isMemberBootstrapped). Members with those IDs keep that protection. The
    /// cluster ID still depends on `token`, and etcd rejects peers with another one.
    pub fn with_tokens(
        &self,
        token: &str,
        member_token: Option<&str>,
    ) -> Result<Cluster, ClusterFault> {
        let own = self.with_token(token)?;
        let Some(member_token) = member_token else { return Ok(own) };
        let members = self.with_token(member_token)?.members;
        // Hosts that disagree about the member IDs must not get the same cluster ID.
        let id = ClusterId::of_members(own.members.iter().chain(&members).map(|member| member.id));
        Ok(Cluster { id, members, ..own })
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.iter().flat_map(|(name, urls)| urls.iter().map(move |url| (name, url)));
        for (index, (name, url)) in parts.enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(f, "{comma}{name}={url}")?;
        }
        Ok(())
    }
}

/// A new cluster, with the IDs that etcd would compute for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster ID.
    pub id: ClusterId,
    /// The token from which the cluster ID was computed.
    pub token: String,
    /// The members, sorted by ID. Never empty.
    pub members: Vec<Member>,
}

impl Cluster {
    /// Looks up a member by name.
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// First 8 bytes of SHA-1 over the sorted peer URLs and the token (`member.go`, computeMemberId).
fn member_id(sorted_urls: &[Url], token: &str) -> MemberId {
    let mut hash = Sha1::new();
    for url in sorted_urls {
        hash.update(url.as_str());
    }
    hash.update(token);
    MemberId(first_u64(&hash.finalize()))
}

impl ClusterId {
    /// The ID of a cluster with these initial members: the first 8 bytes of the SHA-1 of their
    /// sorted IDs (`cluster.go`, genID). Later membership changes do not change the ID.
    pub fn of_members(members: impl Iterator<Item = MemberId>) -> Self {
        let mut hash = Sha1::new();
        for member in members.collect::<BTreeSet<_>>() {
            hash.update(member.0.to_be_bytes());
        }
        Self(first_u64(&hash.finalize()))
    }
}

fn first_u64(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |chunk| u64::from_be_bytes(*chunk))
}

/// A member as etcd describes it in the `members` bucket and in its raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member ID.
    pub id: MemberId,
    /// The member's name. Empty until the member has started.
    pub name: String,
    /// The URLs at which the other members reach this member.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach this member. Empty until the member has started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote.
    pub is_learner: bool,
}

impl Member {
    /// A voter of which only the ID is known.
    pub(crate) fn with_id(id: MemberId) -> Self {
        let (peer_urls, client_urls) = (Vec::new(), Vec::new());
        Self { id, name: String::new(), peer_urls, client_urls, is_learner: false }
    }

    /// Encodes the member as etcd does: in the Go struct's field order, without empty optional
    /// fields.
    pub fn to_json(&self) -> String {
        let mut json =
            format!("{{\"id\":{},\"peerURLs\":{}", self.id.0, json_list(&self.peer_urls));
        if self.is_learner {
            json += ",\"isLearner\":true";
        }
        if !self.name.is_empty() {
            json += ",\"name\":";
            json += &json_string(&self.name);
        }
        if !self.client_urls.is_empty() {
            json += ",\"clientURLs\":";
            json += &json_list(&self.client_urls);
        }
        json + "}"
    }

    /// Parses a member's JSON. Returns `None` if the ID is missing, or if the ID or a URL list has
    /// the wrong type.
    pub fn parse_json(json: &[u8]) -> Option<Self> {
        let value: Value = serde_json::from_slice(json).ok()?;
        let strings = |field: &str| match value.get(field) {
            None | Some(Value::Null) => Some(Vec::new()),
            Some(list) => {
                list.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect()
            }
        };
        Some(Self {
            id: MemberId(value.get("id")?.as_u64()?),
            name: value.get("name").and_then(Value::as_str).unwrap_or_default().to_owned(),
            peer_urls: strings("peerURLs")?,
            client_urls: strings("clientURLs")?,
            is_learner: value.get("isLearner").and_then(Value::as_bool).unwrap_or_default(),
        })
    }
}

/// Encodes a list of strings as JSON. An empty list becomes `null`, like a nil slice in Go.
pub(crate) fn json_list(items: &[String]) -> String {
    if items.is_empty() {
        return "null".to_owned();
    }
    let items: Vec<_> = items.iter().map(|item| json_string(item)).collect();
    format!("[{}]", items.join(","))
}

/// Encodes a JSON string as Go does, which also escapes `<`, `>`, `&`, U+2028 and U+2029.
pub(crate) fn json_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out += "\\n",
            '\r' => out += "\\r",
            '\t' => out += "\\t",
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\x1f' => {
                // Writing into a String cannot fail.
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            _ => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(text: &str, token: &str) -> Cluster {
        InitialCluster::parse(text).unwrap().with_token(token).unwrap()
    }

    #[test]
    fn ids_as_etcdutl_computes_them() {
        let two = cluster("n1=http://127.0.0.1:32380,n2=http://127.0.0.1:32480", "tok");
        let ids: Vec<_> = two.members.iter().map(|m| (m.id.to_string(), m.name.as_str())).collect();
        assert_eq!(
            ids,
            [("41f5eef973fce2df".to_owned(), "n2"), ("ca7a34e16cff9c1b".to_owned(), "n1")]
        );
        assert_eq!(two.id.to_string(), "782185fdd402bd74");
    }

    #[test]
    fn ids_do_not_depend_on_the_order_of_urls() {
        let one = cluster("a=http://h:1,a=http://h:2", "t");
        let other = cluster("a=http://h:2, a=http://h:1", "t");
        assert_eq!(one, other);
    }

    #[test]
    fn urls_by_etcds_rules() {
        let check = |text: &str, want: Result<&str, &str>| {
            let got =
                Url::parse(text).map(|url| url.to_string()).map_err(|fault| fault.to_string());
            assert_eq!(got.as_deref().map_err(String::as_str), want, "{text}");
        };
        check("http://10.0.0.1:2380", Ok("http://10.0.0.1:2380"));
        check(" HTTPS://etcd-0.local:2380 ", Ok("https://etcd-0.local:2380"));
        check("http://[::1]:2380", Ok("http://[::1]:2380"));
        check("unix://m1:2380", Ok("unix://m1:2380"));
        check("10.0.0.1:2380", Err("URL \"10.0.0.1:2380\" has no scheme"));
        check("http://h:1/", Err("URL \"http://h:1/\" must not contain a path"));
        check("http://h", Err("URL \"http://h\" does not have the form \"host:port\""));
        check("http://:1", Err("URL \"http://:1\" does not have the form \"host:port\""));
        check("http://::1:1", Err("URL \"http://::1:1\" does not have the form \"host:port\""));
        check("http://h:x", Err("URL \"http://h:x\" does not have the form \"host:port\""));
        check(
            "http://a b:1",
            Err("URL \"http://a b:1\" contains whitespace or control characters"),
        );
        check(
            "ftp://h:1",
            Err("URL \"ftp://h:1\" must have the scheme http, https, unix or unixs"),
        );
    }

    #[test]
    fn invalid_initial_clusters_are_rejected() {
        let check = |text: &str, want: &str| {
            assert_eq!(InitialCluster::parse(text).unwrap_err().to_string(), want);
        };
        check("", "the initial cluster list is empty");
        check(" , ", "the initial cluster list is empty");
        check("http://h:1", "invalid initial cluster entry \"http://h:1\": expected NAME=URL");
        check("=http://h:1", "invalid initial cluster entry \"=http://h:1\": expected NAME=URL");
        check(
            "a=h:1",
            "invalid peer URL for member a in the initial cluster: URL \"h:1\" has no scheme",
        );
        check(
            "a=http://h:1,b=http://h:1",
            "peer URL http://h:1 is used twice in the initial cluster",
        );
    }

    #[test]
    fn initial_cluster_round_trips() {
        let text = "a=http://h:1,a=http://h:2,b=https://h:3";
        assert_eq!(InitialCluster::parse(text).unwrap().to_string(), text);
    }

    #[test]
    fn member_json_as_go_writes_it() {
        let member = Member {
            id: MemberId(14_589_869_124_234_091_547),
            name: "n<1>&".to_owned(),
            peer_urls: vec!["http://127.0.0.1:32380".to_owned()],
            client_urls: Vec::new(),
            is_learner: false,
        };
        let json = member.to_json();
        assert_eq!(
            json,
            "{\"id\":14589869124234091547,\"peerURLs\":[\"http://127.0.0.1:32380\"],\
             \"name\":\"n\\u003c1\\u003e\\u0026\"}"
        );
        assert_eq!(Member::parse_json(json.as_bytes()), Some(member.clone()));
        let learner = Member {
            client_urls: vec!["http://h:1".to_owned(), "http://h:2".to_owned()],
            is_learner: true,
            ..member
        };
        assert_eq!(Member::parse_json(learner.to_json().as_bytes()), Some(learner));
        assert_eq!(Member::parse_json(b"{\"peerURLs\":[]}"), None);
        assert_eq!(Member::parse_json(b"{\"id\":1,\"peerURLs\":[1]}"), None);
        assert_eq!(Member::parse_json(b"nonsense"), None);
    }
}
