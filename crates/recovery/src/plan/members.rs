//! The definitions of a quorum and of a member's identity that all planners share.

/// The number of voters that form a quorum in a cluster of `voters`.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether `members` of a cluster's `voters` form a quorum.
pub(crate) fn is_quorum(members: usize, voters: usize) -> bool {
    members >= quorum(voters)
}

/// Whether two lists of peer URLs belong to the same member, which they do if they have a URL in
/// common. Case and a trailing slash are ignored, and host names are not resolved.
pub(crate) fn share_url(a: &[String], b: &[String]) -> bool {
    let is_same = |one: &str, other: &str| {
        one.trim_end_matches('/').eq_ignore_ascii_case(other.trim_end_matches('/'))
    };
    a.iter().any(|one| b.iter().any(|other| is_same(one, other)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_more_than_half_of_the_voters() {
        assert_eq!([1, 2, 3, 4, 5].map(quorum), [1, 2, 2, 3, 3]);
        assert!(is_quorum(2, 3) && !is_quorum(2, 4) && !is_quorum(0, 0));
    }

    #[test]
    fn one_common_url_identifies_a_member() {
        let own = ["http://a:2380".to_owned(), "http://b:2380".to_owned()];
        assert!(share_url(&own, &["HTTP://B:2380/".to_owned()]));
        assert!(!share_url(&own, &["https://a:2380".to_owned(), "http://a:2381".to_owned()]));
        assert!(!share_url(&[], &[]));
    }
}
