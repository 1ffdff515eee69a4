//! Authentication and authorization of HTTP requests.
//!
//! Invariants: a remote request needs TLS and an authenticated user; cross-origin browser requests
//! are refused; tokens are stored only as hashes, compared in constant time, and never logged.

use rekindle_config::{Access, Http, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// Minimum token length in bytes. Shorter tokens could be guessed.
const TOKEN_MIN: usize = 16;
/// Lifetime of a browser session.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const SESSIONS_MAX: usize = 1000;
/// Name of the session cookie.
pub(super) const COOKIE: &str = "rekindle";

/// Access requirement of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessLevel {
    /// No checks at all. Used for metrics and the liveness probe, which any client that can connect
    /// may read.
    Open,
    /// No authentication, but the origin and TLS checks apply. Used for the sign-in page and static
    /// assets.
    Anonymous,
    /// The user must have this role.
    Role(Role),
    /// The user must be listed in the configuration. Backup contents must not be visible to every
    /// local client, which includes every pod on the host network.
    NamedUser,
}

/// The user who made a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Principal {
    /// User name from the configuration. `None` for anonymous access.
    pub name: Option<String>,
    /// Roles granted to the user.
    pub roles: BTreeSet<Role>,
}

impl Principal {
    /// Whether the user has `role`.
    pub(crate) fn has_role(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

/// The request properties that access control depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AccessRequest<'a> {
    /// IP address of the connection's peer.
    pub peer_ip: Option<IpAddr>,
    pub has_tls: bool,
    /// Whether the request has proxy headers, in which case `peer_ip` is not the client's address.
    pub is_forwarded: bool,
    /// The common name of the client certificate.
    pub certificate: Option<&'a str>,
    pub host: Option<&'a str>,
    pub origin: Option<&'a str>,
    /// The `Sec-Fetch-Site` header, in which a browser states how the initiating page relates to
    /// this one.
    pub fetch_site: Option<&'a str>,
    pub authorization: Option<&'a str>,
    pub cookie: Option<&'a str>,
    /// Whether the HTTP method can change state.
    pub is_mutating: bool,
}

/// Reason for refusing a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The `Host` header is not allowed. This prevents DNS rebinding.
    Host,
    /// A page of another origin initiated the request.
    Origin,
    /// The request is remote, and either does not use TLS or no users are configured.
    Remote,
    /// Credentials are missing or invalid.
    Unauthenticated,
    /// The route requires a configured user, but no users are configured.
    NoUsers,
    /// The user does not have this role.
    Role(Role),
}

impl Refusal {
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Host => 421,
            Self::Origin | Self::Remote | Self::NoUsers | Self::Role(_) => 403,
            Self::Unauthenticated => 401,
        }
    }

    /// Returns the error message and the remedy.
    pub(super) fn message_and_remedy(self) -> (String, &'static str) {
        match self {
            Self::Host => (
                "the host name in the request is not allowed".to_owned(),
                "connect to localhost, or add the host name to http.allowedHosts in the \
                 configuration",
            ),
            Self::Origin => (
                "cross-origin requests are not allowed".to_owned(),
                "open the dashboard directly and repeat the action",
            ),
            Self::Remote => (
                "remote access requires TLS and a configured user".to_owned(),
                "set http.tls and http.access in the configuration, or use an SSH tunnel: ssh -L \
                 8379:127.0.0.1:8379 HOST",
            ),
            Self::Unauthenticated => (
                "authentication is required".to_owned(),
                "send a token from http.access in the header `Authorization: Bearer TOKEN`",
            ),
            Self::NoUsers => (
                "only users listed in http.access can view the contents of backups".to_owned(),
                "add a user with a token of at least 16 characters to the configuration, then \
                 sign in: http: {access: [{name: NAME, token: TOKEN}]}",
            ),
            Self::Role(role) => (
                format!("permission denied: this request requires the role {}", role.name()),
                "add the role to your user under http.access in the configuration",
            ),
        }
    }
}

/// A configured user. The token is stored only as a hash.
#[derive(Clone, Debug)]
struct ConfiguredUser {
    name: String,
    token: Option<blake3::Hash>,
    certificate: Option<String>,
    roles: BTreeSet<Role>,
}

/// Access rules built from the `http` section of the configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct AccessRules {
    users: Vec<ConfiguredUser>,
    /// Allowed host names, in lower case and without ports.
    hosts: BTreeSet<String>,
}

impl AccessRules {
    /// Builds the rules for an agent that listens on `own`. Also returns a message for each
    /// unusable token.
    pub(super) fn new(
        http: &Http,
        own: SocketAddr,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> (Self, Vec<String>) {
        let mut errors = Vec::new();
        let mut known = Vec::new();
        for Access { name, token, certificate, roles } in &http.access {
            let token = match token.as_ref().map(|token| token.reveal(env)) {
                Some(Ok(token)) if token.len() >= TOKEN_MIN => Some(blake3::hash(token.as_bytes())),
                Some(Ok(_)) => {
                    errors.push(format!(
                        "the token of user {name} is shorter than {TOKEN_MIN} characters"
                    ));
                    None
                }
                Some(Err(fault)) => {
                    errors.push(format!("cannot read the token of user {name}: {fault}"));
                    None
                }
                None => None,
            };
            let (name, certificate) = (name.clone(), certificate.clone());
            let roles = roles.iter().copied().chain([Role::View]).collect();
            known.push(ConfiguredUser { name, token, certificate, roles });
        }
        let mut hosts: BTreeSet<_> = http.hosts.iter().map(|host| host.to_lowercase()).collect();
        hosts.extend(["localhost", "127.0.0.1", "[::1]"].map(str::to_owned));
        hosts.insert(match own.ip() {
            IpAddr::V6(ip) => format!("[{ip}]"),
            IpAddr::V4(ip) => ip.to_string(),
        });
        (Self { users: known, hosts }, errors)
    }

    /// Whether any users are configured, which makes authentication mandatory.
    pub(super) fn requires_auth(&self) -> bool {
        !self.users.is_empty()
    }

    /// Returns the requesting user if the request satisfies `needs`.
    pub(super) fn authorize(
        &self,
        request: &AccessRequest<'_>,
        needs: AccessLevel,
        sessions: &Sessions,
        now: Instant,
    ) -> Result<Principal, Refusal> {
        self.check_browser(request)?;
        let is_here = request.peer_ip.is_some_and(|from| from.to_canonical().is_loopback());
        let is_here = is_here && !request.is_forwarded;
        let may_come = request.has_tls && self.requires_auth();
        if !(is_here || may_come) {
            return Err(Refusal::Remote);
        }
        let principal = self.authenticate(request, sessions, now);
        match (needs, principal) {
            (AccessLevel::Open | AccessLevel::Anonymous, principal) => {
                Ok(principal.unwrap_or_default())
            }
            (_, None) => Err(Refusal::Unauthenticated),
            (AccessLevel::NamedUser, Some(principal)) if principal.name.is_none() => {
                Err(Refusal::NoUsers)
            }
            (AccessLevel::Role(role), Some(principal)) if !principal.has_role(role) => {
                Err(Refusal::Role(role))
            }
            (_, Some(principal)) => Ok(principal),
        }
    }

    /// Refuses unknown host names and cross-origin requests, so that a foreign web page cannot read
    /// or change anything.
    fn check_browser(&self, request: &AccessRequest<'_>) -> Result<(), Refusal> {
        let host = request.host.unwrap_or_default();
        if !self.hosts.contains(&without_port(host).to_lowercase()) {
            return Err(Refusal::Host);
        }
        let scheme = if request.has_tls { "https" } else { "http" };
        let own = format!("{scheme}://{host}");
        let is_foreign = request.origin.is_some_and(|origin| !origin.eq_ignore_ascii_case(&own));
        let is_led =
            request.is_mutating && request.fetch_site.is_some_and(|site| site != "same-origin");
        if is_foreign || is_led { Err(Refusal::Origin) } else { Ok(()) }
    }

    fn authenticate(
        &self,
        request: &AccessRequest<'_>,
        sessions: &Sessions,
        now: Instant,
    ) -> Option<Principal> {
        if !self.requires_auth() {
            return Some(Principal { name: None, roles: BTreeSet::from([Role::View]) });
        }
        if let Some(authorization) = request.authorization {
            // Invalid credentials do not fall back to a certificate or a session.
            return self.user_for_token(authorization.strip_prefix("Bearer ")?.trim());
        }
        let of_certificate = request.certificate.and_then(|shown| {
            self.users.iter().find(|known| known.certificate.as_deref() == Some(shown))
        });
        let of_session = || self.token_owner(sessions.token(request.cookie?, now)?);
        of_certificate.or_else(of_session).map(ConfiguredUser::principal)
    }

    /// Returns the user who owns `token`.
    pub(super) fn user_for_token(&self, token: &str) -> Option<Principal> {
        self.token_owner(blake3::hash(token.as_bytes())).map(ConfiguredUser::principal)
    }

    fn token_owner(&self, token: blake3::Hash) -> Option<&ConfiguredUser> {
        // `blake3::Hash` compares in constant time.
        self.users.iter().find(|known| known.token == Some(token))
    }
}

impl ConfiguredUser {
    fn principal(&self) -> Principal {
        Principal { name: Some(self.name.clone()), roles: self.roles.clone() }
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Browser sessions: the hash of the user's token and the expiry time, by hash of the session secret.
/// A session therefore ends when its token is replaced.
#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<[u8; 32], (blake3::Hash, Instant)>);

impl Sessions {
    /// Starts a session for a token and returns the cookie value. At the session limit, the oldest
    /// session is evicted.
    pub(super) fn start(&mut self, token: &str, now: Instant) -> Option<String> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).ok()?;
        let secret = blake3::Hash::from_bytes(secret).to_hex().to_string();
        self.0.retain(|_, (_, until)| *until > now);
        if self.0.len() >= SESSIONS_MAX {
            let first = self.0.iter().min_by_key(|(_, (_, until))| *until).map(|(key, _)| *key);
            first.map(|key| self.0.remove(&key));
        }
        self.0
            .insert(session_key(&secret), (blake3::hash(token.as_bytes()), now + SESSION_LIFETIME));
        Some(secret)
    }

    /// Ends the session named in a `Cookie` header.
    pub(super) fn end(&mut self, cookies: &str) {
        if let Some(secret) = cookie_value(cookies) {
            self.0.remove(&session_key(secret));
        }
    }

    fn token(&self, cookies: &str, now: Instant) -> Option<blake3::Hash> {
        let (token, until) = self.0.get(&session_key(cookie_value(cookies)?))?;
        (now < *until).then_some(*token)
    }
}

fn session_key(secret: &str) -> [u8; 32] {
    *blake3::hash(secret.as_bytes()).as_bytes()
}

fn cookie_value(cookies: &str) -> Option<&str> {
    let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef-of-ops";

    fn rules(with_access: bool) -> AccessRules {
        let mut http = Http { hosts: vec!["Node-1".to_owned()], ..Http::default() };
        if with_access {
            let yaml = format!(
                "access:\n- {{name: ops, token: {TOKEN}, roles: [operate]}}\n- {{name: alice, certificate: al}}\n"
            );
            http.access = serde_saphyr::from_str::<Http>(&yaml).unwrap().access;
        }
        let own = "10.0.0.7:8379".parse().unwrap();
        let (rules, errors) = AccessRules::new(&http, own, &|_| None);
        assert_eq!(errors, Vec::<String>::new());
        rules
    }

    fn local_request<'a>() -> AccessRequest<'a> {
        let from = Some("127.0.0.1".parse().unwrap());
        AccessRequest { peer_ip: from, host: Some("localhost:8379"), ..AccessRequest::default() }
    }

    #[track_caller]
    fn check(
        with_access: bool,
        request: AccessRequest<'_>,
        role: Role,
        want: Result<&str, Refusal>,
    ) {
        let rules = rules(with_access);
        let found = rules.authorize(
            &request,
            AccessLevel::Role(role),
            &Sessions::default(),
            Instant::now(),
        );
        let found = found.map(|principal| principal.name.unwrap_or_default());
        assert_eq!(found.as_deref().map_err(|refusal| *refusal), want);
    }

    #[test]
    fn local_client_may_view_without_users() {
        check(false, local_request(), Role::View, Ok(""));
        check(false, local_request(), Role::Operate, Err(Refusal::Role(Role::Operate)));
        check(false, local_request(), Role::SeeSecrets, Err(Refusal::Role(Role::SeeSecrets)));
        check(true, local_request(), Role::View, Err(Refusal::Unauthenticated));
        // A proxied request only appears to be local.
        check(
            false,
            AccessRequest { is_forwarded: true, ..local_request() },
            Role::View,
            Err(Refusal::Remote),
        );
    }

    #[test]
    fn remote_access_requires_tls_and_user() {
        let from = Some("10.0.0.9".parse().unwrap());
        let bearer = format!("Bearer {TOKEN}");
        let remote =
            AccessRequest { peer_ip: from, host: Some("node-1:8379"), ..AccessRequest::default() };
        check(false, remote, Role::View, Err(Refusal::Remote));
        check(false, AccessRequest { has_tls: true, ..remote }, Role::View, Err(Refusal::Remote));
        let shown = AccessRequest { authorization: Some(&bearer), ..remote };
        check(true, shown, Role::View, Err(Refusal::Remote));
        let by_tls = AccessRequest { has_tls: true, ..shown };
        check(true, by_tls, Role::View, Ok("ops"));
        check(true, by_tls, Role::Operate, Ok("ops"));
        check(true, by_tls, Role::SeeSecrets, Err(Refusal::Role(Role::SeeSecrets)));
        let certificate = AccessRequest { has_tls: true, certificate: Some("al"), ..remote };
        check(true, certificate, Role::View, Ok("alice"));
        check(true, certificate, Role::Operate, Err(Refusal::Role(Role::Operate)));
        // A valid certificate does not compensate for an invalid token.
        let both = AccessRequest { authorization: Some("Bearer x"), ..certificate };
        check(true, both, Role::View, Err(Refusal::Unauthenticated));
    }

    /// Covers DNS rebinding and cross-origin requests.
    #[test]
    fn refuses_foreign_hosts_and_origins() {
        let host = |host| AccessRequest { host: Some(host), ..local_request() };
        for good in ["LOCALHOST", "127.0.0.1:1", "[::1]:8379", "node-1", "10.0.0.7:8379"] {
            check(false, host(good), Role::View, Ok(""));
        }
        for bad in ["evil.example", "localhost.evil.example:8379", "", "8379"] {
            check(false, host(bad), Role::View, Err(Refusal::Host));
        }
        let origin = |origin| AccessRequest { origin: Some(origin), ..local_request() };
        check(false, origin("http://localhost:8379"), Role::View, Ok(""));
        for bad in ["http://localhost", "https://localhost:8379", "null", "http://evil.example"] {
            check(false, origin(bad), Role::View, Err(Refusal::Origin));
        }
        let led = AccessRequest { fetch_site: Some("cross-site"), ..local_request() };
        check(false, led, Role::View, Ok(""));
        check(false, AccessRequest { is_mutating: true, ..led }, Role::View, Err(Refusal::Origin));
    }

    #[test]
    fn session_cookie_is_valid_until_expiry() {
        let (rules, now) = (rules(true), Instant::now());
        let mut sessions = Sessions::default();
        let secret = sessions.start(TOKEN, now).unwrap();
        let cookie = format!("other=1; {COOKIE}={secret}");
        let request = AccessRequest { cookie: Some(&cookie), ..local_request() };
        let decide = |sessions: &Sessions, now| {
            rules
                .authorize(&request, AccessLevel::Role(Role::Operate), sessions, now)
                .map(|principal| principal.name)
        };
        assert_eq!(decide(&sessions, now), Ok(Some("ops".to_owned())));
        assert_eq!(decide(&sessions, now + SESSION_LIFETIME), Err(Refusal::Unauthenticated));
        let replaced = sessions.start("a token that the user no longer has", now).unwrap();
        let replaced = format!("{COOKIE}={replaced}");
        let outdated = AccessRequest { cookie: Some(&replaced), ..local_request() };
        assert_eq!(rules.authenticate(&outdated, &sessions, now), None);
        sessions.end(&cookie);
        assert_eq!(decide(&sessions, now), Err(Refusal::Unauthenticated));
        for _ in 0..2 * SESSIONS_MAX {
            sessions.start("ops", now).unwrap();
        }
        assert_eq!(sessions.0.len(), SESSIONS_MAX);
    }
}
