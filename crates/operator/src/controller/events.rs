//! Publishes Kubernetes events.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{self, Event, Reporter};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum size of an event's note. The API server rejects longer ones.
const NOTE_BYTES_MAX: usize = 1024;
/// Time after an event within which an equal one only increases its count.
const SERIES_TIMEOUT: Duration = Duration::from_secs(360);

/// Combines repeated events only if their text is equal. kube's recorder ignores the text, and would
/// show the first one for all of them.
#[derive(Clone)]
pub(super) struct Recorder {
    client: Client,
    reporter: Reporter,
    /// A recorder for each recent note, and the time of its last use.
    by_note: Arc<Mutex<BTreeMap<String, (Instant, events::Recorder)>>>,
}

impl Recorder {
    pub(super) fn new(client: Client, reporter: Reporter) -> Self {
        Self { client, reporter, by_note: Arc::default() }
    }

    /// Publishes `event` about `object`. A long note is truncated.
    pub(super) async fn publish(
        &self,
        event: &Event,
        object: &ObjectReference,
    ) -> Result<(), kube::Error> {
        let mut note = event.note.clone().unwrap_or_default();
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
        let recorder = self.recorder_for(&note);
        let event = Event {
            type_: event.type_,
            reason: event.reason.clone(),
            note: Some(note),
            action: event.action.clone(),
            secondary: event.secondary.clone(),
        };
        recorder.publish(&event, object).await
    }

    fn recorder_for(&self, note: &str) -> events::Recorder {
        let mut by_note = self.by_note.lock();
        by_note.retain(|_, (used, _)| used.elapsed() < SERIES_TIMEOUT);
        let recorder = by_note.remove(note).map_or_else(
            || events::Recorder::new(self.client.clone(), self.reporter.clone()),
            |(_, recorder)| recorder,
        );
        by_note.insert(note.to_owned(), (Instant::now(), recorder.clone()));
        recorder
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::Method;
    use kube::runtime::events::EventType;
    use serde_json::Value;

    #[tokio::test]
    async fn only_events_with_equal_text_are_combined() {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&calls);
        let server: axum::Router =
            axum::Router::new().fallback(move |method: Method, body: String| {
                let event: Value = serde_json::from_str(&body).unwrap();
                seen.lock().push(format!("{method} {}", event["note"].as_str().unwrap()));
                std::future::ready(body)
            });
        let recorder = Recorder::new(Client::new(server, "default"), "test".into());
        let object = ObjectReference { name: Some("etcd".to_owned()), ..Default::default() };
        for note in ["first", "second", "second", &"€".repeat(1000)] {
            let event = Event {
                type_: EventType::Warning,
                reason: "Away".to_owned(),
                note: Some(note.to_owned()),
                action: "Ready".to_owned(),
                secondary: None,
            };
            recorder.publish(&event, &object).await.unwrap();
        }
        let long = format!("POST {}", "€".repeat(341));
        assert_eq!(*calls.lock(), ["POST first", "POST second", "PATCH second", &long]);
    }
}
