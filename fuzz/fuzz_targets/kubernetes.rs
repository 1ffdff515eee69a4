//! Fuzzes the decoder of Kubernetes values. The JSON of a decoded object must parse to the same
//! object. Its YAML must have no control characters that a terminal would interpret.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_k8s::Decoder;
use serde_json::Value;

fuzz_target!(|bytes: &[u8]| {
    let decoder = Decoder::default();
    let _ = decoder.key(bytes);
    let Ok(object) = decoder.decode(b"/registry/secrets/shop/db", bytes, 7) else { return };
    let json = object.to_json();
    match serde_json::from_str::<Value>(&json) {
        Ok(reparsed) => assert_eq!(reparsed, object.value),
        // A value may be nested as deeply as the parser allows. The object's own levels then exceed
        // the limit.
        Err(error) => assert!(error.to_string().contains("recursion limit"), "{error}: {json}"),
    }
    let yaml = object.to_yaml();
    assert!(yaml.chars().all(|c| c == '\n' || !c.is_control()), "{yaml:?}");
    let masked = object.clone().masked();
    assert_eq!(masked.name(), object.name());
    assert_eq!(object.labels().count(), masked.labels().count());
    let _ = object.owners();
});
