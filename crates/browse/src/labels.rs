//! Label selectors in the syntax of kubectl's `-l`.

use rekindle_k8s::Object;

/// A label selector whose requirements must all match, such as `app=web,tier!=cache,env in
/// (a,b),!legacy`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelSelector(Vec<Requirement>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Requirement {
    name: String,
    operator: LabelOperator,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LabelOperator {
    Exists,
    DoesNotExist,
    In(Vec<String>),
    /// Also matches if the label is absent.
    NotIn(Vec<String>),
}

/// An invalid requirement in a label selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid label selector {part:?}: expected a form such as app=web, app!=web, app, !app, \
         app in (a,b) or app notin (a,b)"
)]
pub struct InvalidSelector {
    /// The text of the invalid requirement.
    pub part: String,
}

impl LabelSelector {
    /// Parses a selector. An empty selector matches every object.
    ///
    /// # Errors
    /// Returns [`InvalidSelector`] for the first invalid requirement.
    pub fn parse(text: &str) -> Result<Self, InvalidSelector> {
        let mut depth = 0_u32;
        // Commas in parentheses separate values, not requirements.
        let parts = text.split(|letter| {
            match letter {
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            letter == ',' && depth == 0
        });
        let parts = parts.map(str::trim).filter(|part| !part.is_empty());
        let read = |part: &str| {
            Requirement::parse(part).ok_or_else(|| InvalidSelector { part: part.to_owned() })
        };
        parts.map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Whether the labels of `object` match the selector.
    pub fn matches(&self, object: &Object) -> bool {
        self.0.iter().all(|requirement| requirement.matches(object.label(&requirement.name)))
    }

    /// Whether the selector has no requirements, and so matches every object.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Requirement {
    fn parse(part: &str) -> Option<Self> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it))
        };
        let one = |value: &str| vec![value.trim().to_owned()];
        let (name, is) = if let Some((name, value)) = part.split_once("!=") {
            (name, LabelOperator::NotIn(one(value)))
        } else if let Some((name, value)) = part.split_once("==").or_else(|| part.split_once('=')) {
            (name, LabelOperator::In(one(value)))
        } else if let Some((head, values)) =
            part.strip_suffix(')').and_then(|it| it.split_once('('))
        {
            let values = values.split(',').map(|value| value.trim().to_owned()).collect();
            match head.trim_end().rsplit_once(char::is_whitespace)? {
                (name, "in") => (name, LabelOperator::In(values)),
                (name, "notin") => (name, LabelOperator::NotIn(values)),
                _ => return None,
            }
        } else if let Some(name) = part.strip_prefix('!') {
            (name, LabelOperator::DoesNotExist)
        } else {
            (part, LabelOperator::Exists)
        };
        let name = name.trim();
        is_name(name).then(|| Self { name: name.to_owned(), operator: is })
    }

    fn matches(&self, value: Option<&str>) -> bool {
        let among =
            |values: &[String]| value.is_some_and(|value| values.iter().any(|it| it == value));
        match &self.operator {
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
            LabelOperator::In(values) => among(values),
            LabelOperator::NotIn(values) => !among(values),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_kubectl_selectors() {
        let labels = json!({"app": "web", "app.kubernetes.io/part-of": "shop"});
        let object = Object {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            value: json!({"metadata": {"labels": labels}}),
            is_whole: true,
        };
        for (selector, want) in [
            ("", true),
            ("app=web", true),
            ("app==web, app.kubernetes.io/part-of = shop", true),
            ("app=web,tier=x", false),
            ("tier!=x", true),
            ("app!=web", false),
            ("app", true),
            ("!app", false),
            ("!tier", true),
            ("app in (api, web),tier notin (x)", true),
            ("app notin (api,web)", false),
        ] {
            assert_eq!(
                LabelSelector::parse(selector).unwrap().matches(&object),
                want,
                "{selector}"
            );
        }
        for bad in ["=x", "app is web", "app within (a)", "a b=c"] {
            assert!(LabelSelector::parse(bad).is_err(), "{bad}");
        }
    }
}
