//! Converts JSON values to Kubernetes types.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Value};

/// Like [`serde_json::from_value`], but parses text, as the Kubernetes client does. Each further
/// deserializer would compile the code for a pod's hundred types again.
pub(crate) fn from_json<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    serde_json::from_slice(value.to_string().as_bytes()).map_err(|error| {
        let position = format!(" at line {} column {}", error.line(), error.column());
        Error::custom(error.to_string().trim_end_matches(&position))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::PodSpec;
    use serde_json::json;

    #[test]
    fn errors_name_no_position_in_text_that_the_user_never_saw() {
        let error = from_json::<PodSpec>(&json!({"priority": "high"})).unwrap_err();
        assert_eq!(error.to_string(), "invalid type: string \"high\", expected i32");
    }
}
