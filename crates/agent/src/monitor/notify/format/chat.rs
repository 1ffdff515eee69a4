//! Messages for chat services. Text from etcd or from users is never read as markup or a mention.

use super::message::{COMMAND_OMITTED, Message, Part, split_remedy};
use crate::state::alert::{Alarm, Severity};
use rekindle_os::text::escape_controls_in_lines;
use serde_json::{Value, json};

const REMEDY_LABEL: &str = "What to do";

/// A message for a Slack incoming webhook. Slack does not parse the `text` elements of a rich text
/// block.
pub(super) fn slack(message: &Message) -> Value {
    let plain = |text: &str| json!({ "type": "text", "text": text });
    let styled =
        |text: &str, style: &str| json!({ "type": "text", "text": text, "style": { style: true } });
    let mut elements = vec![styled(&message.title, "bold")];
    elements.extend(message.lines.iter().map(|line| plain(&format!("\n{line}"))));
    if !message.remedy.is_empty() {
        elements.push(styled(&format!("\n{REMEDY_LABEL}: "), "bold"));
    }
    elements.extend(message.remedy.iter().map(|part| match part {
        Part::Text(text) => plain(text),
        Part::Code(code) => styled(code, "code"),
    }));
    json!({
        // Shown in notifications. Slack parses this field, so it has only the title.
        "text": message.title,
        "blocks": [{
            "type": "rich_text",
            "elements": [{ "type": "rich_text_section", "elements": elements }],
        }],
        "unfurl_links": false,
        "unfurl_media": false,
    })
}

/// An Adaptive Card for a Microsoft Teams workflow. It uses `TextRun`, because `TextBlock` and
/// `FactSet` are parsed as Markdown.
pub(super) fn teams(message: &Message) -> Value {
    let plain = |text: &str| json!({ "type": "TextRun", "text": text });
    let paragraph = |inlines: Vec<Value>| json!({ "type": "RichTextBlock", "inlines": inlines });
    let color = match message.severity {
        Some(Severity::Critical) => "attention",
        Some(Severity::Warning) => "warning",
        None => "good",
    };
    let mut body = vec![paragraph(vec![json!({
        "type": "TextRun", "text": message.title,
        "weight": "bolder", "size": "medium", "color": color,
    })])];
    body.extend(message.lines.iter().map(|line| paragraph(vec![plain(line)])));
    if !message.remedy.is_empty() {
        let label = format!("{REMEDY_LABEL}: ");
        let mut inlines = vec![json!({ "type": "TextRun", "text": label, "weight": "bolder" })];
        inlines.extend(message.remedy.iter().map(|part| match part {
            Part::Text(text) => plain(text),
            Part::Code(code) => json!({ "type": "TextRun", "text": code, "fontType": "monospace" }),
        }));
        body.push(paragraph(inlines));
    }
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "msteams": { "width": "Full" },
                "body": body,
            },
        }],
    })
}

/// A message for a Discord webhook.
pub(super) fn discord(message: &Message) -> Value {
    let color = match message.severity {
        Some(Severity::Critical) => 0x00d1_242f,
        Some(Severity::Warning) => 0x00d4_a72c,
        None => 0x001a_7f37,
    };
    let description = escape_markdown(&message.lines.join("\n"));
    let mut embeds =
        vec![json!({ "title": message.title, "description": description, "color": color })];
    if !message.remedy.is_empty() {
        let remedy: String = message.remedy.iter().map(discord_markdown).collect();
        embeds.push(json!({ "title": REMEDY_LABEL, "description": remedy, "color": color }));
    }
    json!({ "embeds": embeds, "allowed_mentions": { "parse": [] } })
}

fn discord_markdown(part: &Part) -> String {
    match part {
        Part::Text(text) => escape_markdown(text),
        // A code block has no escape for its own delimiter.
        Part::Code(code) if code.contains("```") => COMMAND_OMITTED.to_owned(),
        Part::Code(code) if code.contains([' ', '\n', '`']) => format!("```\n{code}\n```"),
        Part::Code(code) => format!("`{code}`"),
    }
}

/// Escapes the punctuation that Discord could read as formatting, a link, a mention or an emoji.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if r"\`*_~|<>[]()#-@:/".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// One line for Mattermost and other services that accept Slack's `text` field.
pub(super) fn text(alarm: &Alarm, resolved: bool, host: &str) -> Value {
    let Alarm { name, cluster, subject, summary, remedy, .. } = alarm;
    let about: Vec<_> = [&**cluster, &**subject].into_iter().filter(|it| !it.is_empty()).collect();
    let about = break_mentions(&about.join(", "));
    let about = if about.is_empty() { about } else { format!(" ({about})") };
    let alert = format!("{name}{about} [{}]", alarm.title());
    let host = break_mentions(host);
    if resolved {
        return json!({ "text": format!("Resolved: {alert}. Agent: {host}") });
    }
    let remedy = split_remedy(remedy).into_iter().map(|part| match part {
        Part::Text(text) => break_mentions(&text),
        Part::Code(code) if code.contains('`') => COMMAND_OMITTED.to_owned(),
        // Slack reads `<!channel>` in code too.
        Part::Code(code) => format!("`{}`", code.replace('<', "&lt;")),
    });
    let (summary, remedy) = (break_mentions(summary), remedy.collect::<String>());
    json!({ "text": format!("{alert}: {summary}. Agent: {host}. What to do: {remedy}") })
}

/// Disables mentions and labelled links. These services share no escape character, so a zero-width
/// space interrupts the syntax.
fn break_mentions(text: &str) -> String {
    let text = escape_controls_in_lines(text);
    text.replace('<', "&lt;").replace('@', "@\u{200b}").replace("](", "]\u{200b}(")
}
