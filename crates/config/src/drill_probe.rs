//! Probes: keys that must exist after a test restore.

/// A requirement that a minimum number of keys have a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The key prefix.
    pub prefix: String,
    /// Minimum number of keys, at least 1.
    pub min_count: i64,
}

impl Probe {
    /// Parses `PREFIX` or `PREFIX=COUNT`. A prefix that contains `=` requires the count.
    ///
    /// # Errors
    /// The prefix is empty, or the count is not a positive integer.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (prefix, least) = match text.rsplit_once('=') {
            None => (text, Some(1)),
            Some((prefix, least)) => (prefix, least.parse().ok().filter(|least| *least > 0)),
        };
        match least {
            Some(least) if !prefix.is_empty() => {
                Ok(Self { prefix: prefix.to_owned(), min_count: least })
            }
            _ => Err(format!(
                "invalid probe \"{text}\": expected PREFIX or PREFIX=COUNT, such as \
                 /registry/pods/=3"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_prefix_and_count() {
        let probe = |prefix: &str, least| Ok(Probe { prefix: prefix.to_owned(), min_count: least });
        assert_eq!(Probe::parse("/registry/"), probe("/registry/", 1));
        assert_eq!(Probe::parse("/registry/pods/=30"), probe("/registry/pods/", 30));
        assert_eq!(Probe::parse("a=b=2"), probe("a=b", 2));
        for bad in ["", "=3", "a=b", "a=0", "a=-1", "a="] {
            Probe::parse(bad).unwrap_err();
        }
    }
}
