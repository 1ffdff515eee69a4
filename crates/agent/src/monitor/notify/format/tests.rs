//! Checks each format against the required fields, enumerations and limits of its service.

use super::message::{Part, split_remedy};
use super::{body, chat, pagerduty, payload};
use crate::state::alert::{Alarm, AlertName, Severity};
use jiff::Timestamp;
use rekindle_config::{Webhook, WebhookFormat};
use rekindle_os::command::ShellCommand;
use serde_json::{Value, json};

const MARKUP: &str = "<!channel> @everyone [a](https://b.example) *c* `d`";

fn alarm(subject: &str, summary: &str, remedy: &str) -> Alarm {
    Alarm {
        name: AlertName::JobFailed,
        severity: Severity::Critical,
        cluster: "prod".to_owned(),
        subject: subject.to_owned(),
        summary: summary.to_owned(),
        remedy: remedy.to_owned(),
        since: Timestamp::UNIX_EPOCH,
        muted: false,
        cause: None,
    }
}

fn firing(format: WebhookFormat, alarm: &Alarm) -> Value {
    body(format, alarm, false, Timestamp::UNIX_EPOCH, "host")
}

/// Bodies for empty, ordinary and oversized text, in each state.
fn bodies(format: WebhookFormat) -> Vec<Value> {
    let mut bodies = Vec::new();
    for unit in ["", "a", "*", "é", "🔥", "\x1b", "\"", "`a b`*", "`a`", "``", MARKUP] {
        for text in [unit.to_owned(), unit.repeat(20_000 / unit.len().max(1))] {
            let critical = alarm(&text, &text, &text);
            let warning =
                Alarm { severity: Severity::Warning, cluster: String::new(), ..critical.clone() };
            bodies.push(body(format, &critical, true, Timestamp::UNIX_EPOCH, "host"));
            bodies.extend([firing(format, &critical), firing(format, &warning)]);
        }
    }
    bodies
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// Asserts that a value is a non-empty string of at most `max` UTF-16 units, and returns its length.
fn check_length(value: &Value, max: usize) -> usize {
    let length = value.as_str().unwrap().encode_utf16().count();
    assert!((1..=max).contains(&length), "{length}: {value}");
    length
}

fn check_one_of(value: &Value, allowed: &[&str]) {
    assert!(allowed.contains(&value.as_str().unwrap()), "{value}");
}

#[test]
fn slack_messages_match_block_kit() {
    for body in bodies(WebhookFormat::Slack) {
        check_length(&body["text"], 4000);
        assert!(!body["text"].as_str().unwrap().contains(['<', '>', '&', '@']));
        let [block] = list(&body["blocks"]) else { panic!("{body}") };
        let [section] = list(&block["elements"]) else { panic!("{body}") };
        assert_eq!([&block["type"], &section["type"]], ["rich_text", "rich_text_section"]);
        let mut total = 0;
        for element in list(&section["elements"]) {
            assert_eq!(element["type"], "text");
            total += check_length(&element["text"], 3000);
        }
        assert!(total <= 3000, "{total}");
    }
}

#[test]
fn teams_messages_are_adaptive_cards_without_markdown() {
    for body in bodies(WebhookFormat::Teams) {
        assert!(body.to_string().len() <= 28_000);
        assert_eq!(body["type"], "message");
        let [attachment] = list(&body["attachments"]) else { panic!("{body}") };
        assert_eq!(attachment["contentType"], "application/vnd.microsoft.card.adaptive");
        let card = &attachment["content"];
        assert_eq!([&card["type"], &card["version"]], ["AdaptiveCard", "1.2"]);
        check_one_of(&card["body"][0]["inlines"][0]["color"], &["attention", "warning", "good"]);
        for block in list(&card["body"]) {
            assert_eq!(block["type"], "RichTextBlock");
            for run in list(&block["inlines"]) {
                assert_eq!(run["type"], "TextRun");
                check_length(&run["text"], 28_000);
            }
        }
    }
}

#[test]
fn discord_messages_stay_within_embed_limits() {
    for body in bodies(WebhookFormat::Discord) {
        assert_eq!(body["allowed_mentions"], json!({ "parse": [] }));
        assert!((1..=10).contains(&list(&body["embeds"]).len()));
        let mut total = 0;
        for embed in list(&body["embeds"]) {
            assert!(embed["color"].as_u64().unwrap() < 1 << 24);
            total += check_length(&embed["title"], 256) + check_length(&embed["description"], 4096);
        }
        assert!(total <= 6000, "{total}");
    }
}

#[test]
fn pagerduty_events_match_events_api_v2() {
    for body in bodies(WebhookFormat::Pagerduty) {
        assert!(body.to_string().len() <= 512_000);
        check_one_of(&body["event_action"], &["trigger", "resolve"]);
        check_length(&body["dedup_key"], 255);
        if body["event_action"] == "trigger" {
            let payload = &body["payload"];
            check_length(&payload["summary"], 1024);
            check_length(&payload["source"], 255);
            check_one_of(&payload["severity"], &["critical", "error", "warning", "info"]);
            assert_eq!(payload["timestamp"], "1970-01-01T00:00:00Z");
        }
    }
}

#[test]
fn dedup_key_depends_only_on_the_alerts_identity() {
    let key = |alarm: &Alarm, resolved, host| {
        pagerduty::event(alarm, resolved, "shown", host)["dedup_key"].clone()
    };
    let first = alarm("daily", "failed", "");
    let later =
        Alarm { severity: Severity::Warning, since: Timestamp::MAX, ..alarm("daily", "b", "c") };
    assert_eq!(key(&first, false, "a"), key(&later, true, "a"));
    assert_ne!(key(&first, false, "a"), key(&first, true, "b"));
    assert_ne!(key(&first, false, "a"), key(&alarm("hourly", "failed", ""), false, "a"));
    let about_agent = Alarm { cluster: String::new(), ..first };
    assert_ne!(key(&about_agent, false, "a"), key(&about_agent, false, "b"));
}

#[test]
fn routing_key_is_added_when_sending() {
    let webhook =
        json!({ "url": "http://127.0.0.1:1", "format": "pagerduty", "routingKey": "${KEY}" });
    let webhook: Webhook = serde_json::from_value(webhook).unwrap();
    let body = firing(webhook.format, &alarm("", "", ""));
    let sent = payload(&webhook, &body, &|_| Some("canary\n".to_owned())).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&sent).unwrap()["routing_key"], "canary");
    assert!(payload(&webhook, &body, &|_| None).unwrap_err().contains("KEY is not set"));
}

#[test]
fn markup_in_names_is_escaped_where_it_would_be_parsed() {
    let alarm = alarm(MARKUP, MARKUP, "");
    let discord = firing(WebhookFormat::Discord, &alarm);
    let escaped = r"\<!channel\> \@everyone \[a\]\(https\:\/\/b.example\) \*c\* \`d\`";
    assert!(discord["embeds"][0]["description"].as_str().unwrap().starts_with(escaped));
    let text = firing(WebhookFormat::Text, &alarm).to_string();
    assert!(["<!", "@everyone", "]("].iter().all(|it| !text.contains(it)), "{text}");
}

#[test]
fn commands_are_shown_intact_as_code() {
    let command = ShellCommand::rekindle("replace").arg("it's `a` *b* <c> & \\").to_string();
    assert_eq!(split_remedy(&format!("`{command}`")), [Part::Code(command.clone())]);
    let alarm = alarm("", "down", &format!("run `{command}`, then wait"));
    let slack = firing(WebhookFormat::Slack, &alarm);
    let code = json!({ "type": "text", "text": command, "style": { "code": true } });
    assert!(list(&slack["blocks"][0]["elements"][0]["elements"]).contains(&code), "{slack}");
    let teams = firing(WebhookFormat::Teams, &alarm);
    let remedy = list(&teams["attachments"][0]["content"]["body"]).last().unwrap();
    let code = json!({ "type": "TextRun", "text": command, "fontType": "monospace" });
    assert_eq!(remedy["inlines"][2], code);
    let discord = firing(WebhookFormat::Discord, &alarm);
    assert_eq!(discord["embeds"][1]["description"], format!("run ```\n{command}\n```, then wait"));
}

#[test]
fn a_command_is_omitted_rather_than_altered() {
    for argument in ["a".repeat(5000), "``` @everyone".to_owned()] {
        let command = ShellCommand::rekindle("replace").arg(argument).to_string();
        let discord =
            firing(WebhookFormat::Discord, &alarm("", "down", &format!("run `{command}`")));
        assert!(discord["embeds"][1]["description"].as_str().unwrap().contains("dashboard"));
        assert!(!discord.to_string().contains("rekindle replace"), "{discord}");
    }
}

#[test]
fn formats_for_people_show_the_title_beside_the_name() {
    let alarm = Alarm { name: AlertName::NotFollowed, ..alarm("", "no response", "") };
    assert_eq!(
        firing(WebhookFormat::Slack, &alarm)["text"],
        "Critical: Continuous backup has stopped (NotFollowed) in cluster prod"
    );
    assert_eq!(
        firing(WebhookFormat::Pagerduty, &alarm)["payload"]["summary"],
        "NotFollowed (prod) [Continuous backup has stopped]: no response"
    );
}

#[test]
fn released_formats_keep_their_fields() {
    let alarm = alarm("daily", "it failed", "fix it");
    let json = firing(WebhookFormat::Json, &alarm);
    assert_eq!([&json["status"], &json["name"]], ["firing", "JobFailed"]);
    let alerts = firing(WebhookFormat::Alertmanager, &alarm);
    assert_eq!(alerts[0]["labels"]["alertname"], "RekindleJobFailed");
    let text = |alarm: &Alarm, resolved| chat::text(alarm, resolved, "h")["text"].clone();
    assert_eq!(
        text(&alarm, false),
        "JobFailed (prod, daily) [Job failed]: it failed. Agent: h. What to do: fix it"
    );
    assert_eq!(text(&alarm, true), "Resolved: JobFailed (prod, daily) [Job failed]. Agent: h");
    let bare = Alarm { cluster: String::new(), ..self::alarm("", "it failed", "fix it") };
    assert_eq!(
        text(&bare, false),
        "JobFailed [Job failed]: it failed. Agent: h. What to do: fix it"
    );
    assert_eq!(text(&bare, true), "Resolved: JobFailed [Job failed]. Agent: h");
}
