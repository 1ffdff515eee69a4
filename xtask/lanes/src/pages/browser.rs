//! Controls a real browser through chromedriver, using the WebDriver protocol.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use xtask::background::Background;
use xtask::interrupt::Interrupt;

/// Timeout for one WebDriver command.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);
/// Text that precedes the port number in chromedriver's output.
const SERVES: &str = "started successfully on port ";
/// Chromium flags. They disable all network traffic other than the page under test.
const ARGUMENTS: [&str; 9] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
];

/// WebDriver code of the Tab key.
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";
pub const LEFT: &str = "\u{e012}";

pub struct Browser {
    port: u16,
    session: String,
    _driver: Background,
}

impl Browser {
    /// Starts a browser that keeps its profile and log in `folder`.
    pub fn start(folder: &Path, interrupt: &Interrupt) -> Result<Self> {
        let mut command = Command::new("chromedriver");
        command.arg("--port=0");
        let mut driver = Background::start(command, &folder.join("chromedriver.log"))?;
        let line = driver.wait_for(SERVES, interrupt)?;
        let port = line.split(SERVES).nth(1).unwrap_or_default().trim_end_matches('.').trim();
        let port = port
            .parse()
            .with_context(|| format!("cannot find chromedriver's port in its output: {line}"))?;
        let mut browser = Self { port, session: String::new(), _driver: driver };
        let profile = format!("--user-data-dir={}", folder.join("profile").display());
        let arguments: Vec<_> = ARGUMENTS.into_iter().chain([&*profile]).collect();
        let options = json!({ "goog:chromeOptions": { "args": arguments } });
        let wanted = json!({ "capabilities": { "alwaysMatch": options } });
        let session = browser.ask("POST", "/session", &wanted)?;
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap_or_default());
        Ok(browser)
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.tell("/url", &json!({ "url": url })).map(drop)
    }

    /// Runs a script and returns its result.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.tell("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Runs an asynchronous script and returns the value that it passes to `done`.
    pub fn wait_for(&self, script: &str) -> Result<Value> {
        let script = format!("const done = arguments[0]; {script}");
        self.tell("/execute/async", &json!({ "script": script, "args": [] }))
    }

    /// Presses and releases each key in order.
    pub fn press(&self, keys: &str) -> Result<()> {
        let press = |key: char| {
            ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
        };
        let actions: Vec<_> = keys.chars().flat_map(press).collect();
        let keyboard = json!([{ "type": "key", "id": "keyboard", "actions": actions }]);
        self.tell("/actions", &json!({ "actions": keyboard })).map(drop)
    }

    /// Clicks the center of the first element that matches `selector`.
    pub fn click(&self, selector: &str) -> Result<()> {
        let found = self.run(&format!(
            "const found = document.querySelector('{selector}'); found.scrollIntoView({{ block: 'center' }});
             const at = found.getBoundingClientRect(); return [at.x + at.width / 2, at.y + at.height / 2].map(Math.round)"
        ))?;
        let actions = json!([
            { "type": "pointerMove", "duration": 0, "x": found[0], "y": found[1] },
            { "type": "pointerDown", "button": 0 },
            { "type": "pointerUp", "button": 0 },
        ]);
        let mouse = json!([{ "type": "pointer", "id": "mouse", "actions": actions }]);
        self.tell("/actions", &json!({ "actions": mouse })).map(drop)
    }

    /// Sets the viewport width and the preferred colour scheme.
    pub fn look(&self, width: u32, is_dark: bool) -> Result<()> {
        let size =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.devtools("Emulation.setDeviceMetricsOverride", &size)?;
        let theme = if is_dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": theme }]);
        self.devtools("Emulation.setEmulatedMedia", &json!({ "features": features })).map(drop)
    }

    /// Saves a screenshot of the page, cut off at 3,000 pixels.
    pub fn picture(&self, path: &Path) -> Result<()> {
        self.picture_of_height("Math.min(3000, document.documentElement.scrollHeight)", path)
    }

    /// Saves a screenshot that ends just below the first element that matches `selector`.
    pub fn picture_down_to(&self, selector: &str, path: &Path) -> Result<()> {
        let bottom = format!("document.querySelector('{selector}').getBoundingClientRect().bottom");
        self.picture_of_height(&format!("Math.ceil(scrollY + {bottom}) + 16"), path)
    }

    /// Saves a screenshot whose height is the value of a JavaScript expression.
    fn picture_of_height(&self, height: &str, path: &Path) -> Result<()> {
        let size = self.run(&format!("return [innerWidth, {height}]"))?;
        let clip = json!({ "x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1 });
        let wanted = json!({ "clip": clip, "captureBeyondViewport": true });
        let taken = self.devtools("Page.captureScreenshot", &wanted)?;
        let picture = STANDARD.decode(taken["data"].as_str().unwrap_or_default())?;
        fs::write(path, picture).with_context(|| format!("cannot write {}", path.display()))
    }

    fn devtools(&self, command: &str, wanted: &Value) -> Result<Value> {
        self.tell("/goog/cdp/execute", &json!({ "cmd": command, "params": wanted }))
    }

    fn tell(&self, path: &str, wanted: &Value) -> Result<Value> {
        self.ask("POST", &format!("{}{path}", self.session), wanted)
    }

    fn ask(&self, verb: &str, path: &str, wanted: &Value) -> Result<Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
        let body = wanted.to_string();
        let length = body.len();
        write!(
            stream,
            "{verb} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        )?;
        let answer: Value = serde_json::from_slice(&body_of(BufReader::new(stream))?)?;
        if let Some(error) = answer["value"]["error"].as_str() {
            bail!("the WebDriver command failed: {error}: {}", answer["value"]["message"]);
        }
        Ok(answer["value"].clone())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ending the session closes the browser. Dropping `_driver` then stops chromedriver.
        let _ = self.ask("DELETE", &self.session, &json!({}));
    }
}

/// Reads the body of an HTTP response, using its `Content-Length`.
pub fn body_of(mut answer: impl BufRead) -> Result<Vec<u8>> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        answer.read_line(&mut line)?;
        let Some((name, value)) = line.split_once(':') else {
            if line.trim().is_empty() {
                break;
            }
            continue;
        };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    answer.read_exact(&mut body)?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_as_long_as_it_says() {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX: y\r\n\r\n{}more";
        assert_eq!(body_of(&answer[..]).unwrap(), b"{}");
    }
}
