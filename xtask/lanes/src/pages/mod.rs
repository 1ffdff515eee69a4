//! Tests the dashboard in a real browser for page size and accessibility, and takes screenshots.

pub mod browser;
mod real_agent;
mod screenshots;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use lexopt::Parser;
use serde_json::Value;
use xtask::background::Background;
use xtask::interrupt::Interrupt;
use xtask::{checkout, packages, tools};

use crate::Command;
use browser::{Browser, ENTER, LEFT, TAB};

pub const COMMAND: Command = Command {
    name: "pages",
    help: "
Usage: cargo xtask pages [--screenshots | --agent BINARY]

Serves 200 simulated clusters and visits every page with Chromium, at phone, laptop and desktop widths,
in the light and dark themes. Screenshots are saved in target/pages. The command fails if:

- axe-core finds an accessibility violation, or a control cannot be reached by keyboard
- a page exceeds 200 KiB, shifts its layout, or overflows, also with a long URL in each of its texts
- schemathesis gets a response that does not match the OpenAPI description
- a command that a real agent offers fails, or restores other data than the page selected

With --agent, it only tests the real agent, with this rekindle binary.

`cargo xtask bench --only dashboard` measures the speed of the pages and the API.

With --screenshots, it only saves each page in both themes, healthy and in an outage, and the
README's picture as target/pages/dashboard.png. Copy that picture to docs/.

Requires Debian's chromium and chromium-driver, and installs them if run as root.",
    run,
};

pub const PACKAGES: [(&str, &str); 2] =
    [("chromium", "/usr/bin/chromium"), ("chromium-driver", "/usr/bin/chromedriver")];
/// Viewports to test: the width in pixels, and whether the theme is dark.
const LOOKS: [(u32, bool); 6] =
    [(390, true), (390, false), (1920, true), (1920, false), (1024, true), (1024, false)];
const BYTES_MAX: f64 = 200.0 * 1024.0;
/// Maximum cumulative layout shift. Users notice values from 0.1.
const JUMP_MAX: f64 = 0.01;
/// Timeout for the page to show the result of an action.
const SHOWS_WITHIN: Duration = Duration::from_secs(30);

/// Screenshot name and path of each page. They cover a healthy cluster, one with an alert, one with
/// unreadable archives, and one in an outage.
pub const PAGES: [(&str, &str); 24] = [
    ("fleet", "/"),
    ("well", "/clusters/cluster-001"),
    ("urgent", "/clusters/cluster-030"),
    ("denied", "/clusters/cluster-013"),
    ("points", "/clusters/cluster-001/points"),
    ("points-denied", "/clusters/cluster-013/points"),
    ("inside", "/clusters/cluster-001/inside?prefix=/registry/"),
    ("inside-denied", "/clusters/cluster-013/inside"),
    ("value", "/clusters/cluster-001/value?key=/registry/configmaps/shop/web"),
    ("changes", "/clusters/cluster-001/changes?from=2026-12-01T10:00:00Z"),
    ("restore-plan", "/clusters/cluster-001/restore-plan"),
    ("prune-plan", "/clusters/cluster-001/prune-plan"),
    ("records", "/clusters/cluster-001/records"),
    ("drills", "/clusters/cluster-001/drills"),
    ("members", "/clusters/cluster-001/members"),
    ("storage", "/clusters/cluster-001/storage"),
    ("outage", "/clusters/cluster-002"),
    ("outage-points", "/clusters/cluster-002/points"),
    ("outage-inside", "/clusters/cluster-002/inside?prefix=/registry/"),
    ("outage-records", "/clusters/cluster-002/records"),
    ("outage-drills", "/clusters/cluster-002/drills"),
    ("outage-members", "/clusters/cluster-002/members"),
    ("outage-storage", "/clusters/cluster-002/storage"),
    ("fault", "/clusters/none"),
];
/// Pages in the default configuration, which has no users. None of their links may be refused.
const NO_USERS_PAGES: [(&str, &str); 2] = [
    ("no-users-points", "/clusters/cluster-001/points"),
    ("no-users-inside", "/clusters/cluster-001/inside"),
];

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut only_screenshots = false;
    let mut only_agent = None;
    while let Some(arg) = args.next()? {
        match arg {
            lexopt::Arg::Long("screenshots") => only_screenshots = true,
            lexopt::Arg::Long("agent") => only_agent = Some(PathBuf::from(args.value()?)),
            _ => return Err(arg.unexpected().into()),
        }
    }
    packages::install(&PACKAGES)?;
    let interrupt = Interrupt::listen()?;
    let folder = tempfile::tempdir()?;
    let pictures = checkout::root().join("target/pages");
    fs::create_dir_all(&pictures)?;
    let browser = Browser::start(folder.path(), &interrupt)?;
    let axe = fs::read_to_string(tools::folder("axe-core")?.join("axe.min.js"))?;
    let visit = Visit { browser: &browser, axe: &axe, pictures: &pictures };
    let (folder, mut faults) = (folder.path(), Vec::new());
    if let Some(rekindle) = only_agent {
        faults = real_agent::check(&visit, &rekindle, folder, &interrupt)?;
    } else if only_screenshots {
        let fleet = checkout::build_workspace("fleet")?;
        screenshots::save_all(&browser, &fleet, folder, &pictures, &interrupt)?;
    } else {
        let rekindle = checkout::build_workspace("rekindle")?;
        faults.extend(check_all(&visit, &checkout::build_workspace("fleet")?, folder, &interrupt)?);
        faults.extend(real_agent::check(&visit, &rekindle, folder, &interrupt)?);
    }
    println!("screenshots are in {}", pictures.display());
    faults.iter().for_each(|fault| println!("FAULT {fault}"));
    Ok(if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks the pages of the simulated clusters, and returns the problems found.
fn check_all(
    visit: &Visit<'_>,
    program: &Path,
    folder: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<String>> {
    let browser = visit.browser;
    let (agent, url, token) = serve(program, folder, &["200"], interrupt)?;
    browser.look(1024, false)?;
    browser.open(&url)?;
    let mut faults = visit.page("sign-in")?;
    sign_in(browser, &token, interrupt)?;
    for (name, path) in PAGES {
        interrupt.check()?;
        browser.open(&format!("{url}{path}"))?;
        faults.extend(visit.page(name)?);
    }
    let month = format!(
        "/clusters/cluster-001/points?from={}&to={}",
        moment("30 days ago")?,
        moment("now")?
    );
    browser.open(&format!("{url}{month}"))?;
    faults.extend(visit.page("points-month")?);
    browser.look(1024, false)?;
    faults.extend(use_controls(browser, &url, interrupt)?);
    sign_in(browser, &token, interrupt)?;
    // Use only clusters with readable archives, because schemathesis treats a 503 as a failure.
    let (well, its_url, token) = serve(program, folder, &["13"], interrupt)?;
    faults.extend(conforms(&its_url, &token)?);
    drop(well);
    // An open page must report that the agent has stopped.
    drop(agent);
    shows(browser, interrupt, "#connection", "No connection")?;
    let (_agent, url, token) = serve(program, folder, &["0"], interrupt)?;
    browser.open(&url)?;
    sign_in(browser, &token, interrupt)?;
    faults.extend(visit.page("none")?);
    let (_agent, url, _) = serve(program, folder, &["2", "--no-users"], interrupt)?;
    for (name, path) in NO_USERS_PAGES {
        browser.open(&format!("{url}{path}"))?;
        faults.extend(visit.page(name)?);
    }
    Ok(faults)
}

/// Runs schemathesis with valid and invalid requests against the OpenAPI description. Returns its
/// output if it fails.
fn conforms(url: &str, token: &str) -> Result<Option<String>> {
    let folder = tools::folder("schemathesis")?;
    let mut asks = Process::new(folder.join("bin/schemathesis"));
    asks.env("PYTHONPATH", &folder).env("PYTHONDONTWRITEBYTECODE", "1");
    asks.args(["run", &format!("{url}/api/openapi.json"), "--no-color", "--seed=1"]);
    asks.args(["--header", &format!("Authorization: Bearer {token}"), "--max-examples=30"]);
    let printed = asks.current_dir(std::env::temp_dir()).output()?;
    let text = String::from_utf8_lossy(&printed.stdout).into_owned();
    let last = text.lines().rev().find(|line| !line.trim_matches(['=', ' ']).is_empty());
    println!("schemathesis   {}", last.unwrap_or_default().trim_matches(['=', ' ']));
    Ok((!printed.status.success()).then_some(text))
}

/// Starts the example server with the number of clusters and other arguments. Returns the process,
/// its URL and a token.
pub fn serve(
    program: &Path,
    folder: &Path,
    args: &[&str],
    interrupt: &Interrupt,
) -> Result<(Background, String, String)> {
    let mut command = Process::new(program);
    command.args(args).arg("127.0.0.1:0").env("TMPDIR", folder);
    let mut agent =
        Background::start(command, &folder.join(format!("fleet-{}.log", args.concat())))?;
    let line = agent.wait_for("http://", interrupt)?;
    let (url, token) = line.split_once("/ ").context("the example server did not print a token")?;
    Ok((agent, url.to_owned(), token.to_owned()))
}

/// Signs in using only the keyboard.
pub fn sign_in(browser: &Browser, token: &str, interrupt: &Interrupt) -> Result<()> {
    browser.run("document.getElementById('token').focus()")?;
    browser.press(&format!("{token}{ENTER}"))?;
    // Poll from outside, because the navigation would end a script that waits in the page.
    shows(browser, interrupt, "footer", "All times are UTC")
}

/// Waits until the element that matches `part` contains `text`.
fn shows(browser: &Browser, interrupt: &Interrupt, part: &str, text: &str) -> Result<()> {
    let script = format!("return document.querySelector('{part}')?.textContent ?? ''");
    interrupt.until(&format!("\"{text}\" in {part}"), SHOWS_WITHIN, || {
        let shown = browser.run(&script)?;
        Ok(shown.as_str().is_some_and(|shown| shown.contains(text)).then_some(()))
    })
}

/// Converts a GNU `date` expression to an RFC 3339 time.
fn moment(text: &str) -> Result<String> {
    let mut date = Process::new("date");
    date.args(["--utc", "--date", text, "+%Y-%m-%dT%H:%M:%SZ"]);
    Ok(String::from_utf8(checkout::run_quietly(&mut date)?.stdout)?.trim().to_owned())
}

/// A control to test: a description, the cluster page, the control's selector, the keys to press,
/// and the selector and text of the expected result.
type Control =
    (&'static str, &'static str, &'static str, &'static str, (&'static str, &'static str));

/// One control of each kind. The last one ends the session.
const CONTROLS: [Control; 14] = [
    ("skip to the content", "", ".skip", ENTER, (":focus", "Restorable")),
    ("run a job now", "", ".now button", ENTER, ("#jobs", "was queued")),
    (
        "show a week",
        "/points",
        "[aria-label^=Time] a:nth-of-type(6)",
        ENTER,
        ("[aria-label^=Time] [aria-current]", "7 days"),
    ),
    (
        "select another archive",
        "/points",
        "[aria-label=Archive] a:nth-of-type(2)",
        ENTER,
        ("#bases", "s3://far"),
    ),
    ("select a time", "/points", ".choose button", ENTER, (".moment h2", "Restore to")),
    ("select a base backup", "/points", "#bases a", ENTER, (".moment h2", "Restore to")),
    ("copy a command", "/points", ".copy", ENTER, (".copy", "Copied")),
    ("open a prefix", "/inside", "#inside td a", ENTER, (".path strong, .path a + a", "/")),
    (
        "browse another time",
        "/inside",
        "#at",
        // Typed in the US date format, with the month first.
        "12012026\u{e004}100000A\u{e007}",
        ("form a.button", "Show newest"),
    ),
    (
        "show the details of a job run",
        "/records",
        "td summary",
        ENTER,
        ("details[open]", "on host node-1"),
    ),
    (
        "show the daily usage",
        "/storage",
        "summary",
        ENTER,
        ("details[open] caption", "storage per day"),
    ),
    ("preview a prune", "/storage", "a.button", ENTER, ("h1", "next prune")),
    ("preview a restore", "/points", ".moment a.button", ENTER, ("h1", "Restore plan")),
    ("sign out", "", "header form button", ENTER, ("h1", "Sign in")),
];

/// Selects the newest restore point and then a deletion, and delivers the answers in reverse order.
/// The page and its address must show the deletion.
fn ignores_late_answer(browser: &Browser) -> Result<()> {
    let shown = browser.wait_for(
        "const original = fetch;
        let deliver;
        window.fetch = (url) => new Promise((resolve) => (deliver = () => resolve(original(url))));
        const late = visit(location.pathname, true);
        window.fetch = original;
        const deletion = document.querySelector('.deletions a').href;
        visit(deletion, true).then(deliver).then(() => late).then(() => {
            done([document.querySelector('.moment h2').textContent, location.href === deletion]);
        });",
    )?;
    let heading = shown[0].as_str().unwrap_or_default();
    if !heading.contains("Restore to revision") || shown[1] != true {
        bail!("a late answer replaced the selection; the page shows \"{heading}\"");
    }
    Ok(())
}

/// Delivers a live update of the timeline while the mouse button is down on it. Neither the update
/// nor the click may be lost.
fn keeps_click(browser: &Browser, interrupt: &Interrupt) -> Result<()> {
    browser.run(
        "source.close();
        const html = document.getElementById('line').innerHTML + '<p id=update>updated</p>';
        addEventListener('mousedown', () => put('line', html));",
    )?;
    browser.click("#line h1")?;
    shows(browser, interrupt, "#update", "updated")?;
    browser.click("[aria-label^=Time] a:nth-of-type(6)")?;
    shows(browser, interrupt, "[aria-label^=Time] [aria-current]", "7 days")
}

/// Operates each control with the keyboard and, if possible, with the mouse. Returns the failures.
fn use_controls(browser: &Browser, url: &str, interrupt: &Interrupt) -> Result<Vec<String>> {
    let cluster = format!("{url}/clusters/cluster-001");
    let mut faults = Vec::new();
    let mut check = |what: &str, done: Result<()>| {
        println!("{:<14} {}", "by keyboard", what);
        faults.extend(done.err().map(|error| format!("{what}: {error:#}")));
    };
    browser.open(&format!("{cluster}/points"))?;
    browser.run("document.getElementById('slider').focus()")?;
    browser.press(&LEFT.repeat(50))?;
    // Each key loads a view. Wait for the last one, because it takes the focus from a link.
    interrupt.until("the slider's last time in the address", SHOWS_WITHIN, || {
        let script = "return new URLSearchParams(location.search).get('at') === document.getElementById('at').value";
        Ok((browser.run(script)? == true).then_some(()))
    })?;
    check("select a time with the slider", shows(browser, interrupt, ".moment h2", "Restore to"));
    browser.run("document.querySelector('.deletions a').focus()")?;
    browser.press(ENTER)?;
    check("select a deletion", shows(browser, interrupt, ".moment h2", "Restore to revision"));
    check("select a deletion while another view loads", ignores_late_answer(browser));
    browser.open(&format!("{cluster}/points"))?;
    check("click during a live update", keeps_click(browser, interrupt));
    browser.open(&format!("{cluster}/records"))?;
    browser.run("document.getElementById('outcome').focus()")?;
    browser.press(&format!("f{TAB}{TAB}{TAB}"))?;
    browser.run("document.querySelector('.filters button').focus()")?;
    browser.press(ENTER)?;
    check("filter the job history", shows(browser, interrupt, "#outcome [selected]", "Failed"));
    browser.open(&format!("{cluster}/changes"))?;
    browser.run("document.getElementById('from').focus()")?;
    // Typed in the US date format, with the month first.
    browser.press(&format!("12012026{TAB}100000A{ENTER}"))?;
    check("compare two times", shows(browser, interrupt, "#inside", "Resource or prefix"));
    for (what, page, control, keys, (part, text)) in CONTROLS {
        browser.open(&format!("{cluster}{page}"))?;
        browser.run(&format!("document.querySelector('{control}').focus()"))?;
        browser.press(keys)?;
        check(what, shows(browser, interrupt, part, text));
        // The first control is keyboard-only, and the last one has ended the session.
        if keys == ENTER && ![CONTROLS[0].0, CONTROLS[CONTROLS.len() - 1].0].contains(&what) {
            browser.open(&format!("{cluster}{page}"))?;
            browser.click(control)?;
            check(&format!("{what}, by mouse"), shows(browser, interrupt, part, text));
        }
    }
    Ok(faults)
}

struct Visit<'a> {
    browser: &'a Browser,
    axe: &'a str,
    pictures: &'a Path,
}

impl Visit<'_> {
    /// Measures the open page and takes screenshots. Returns the problems found.
    fn page(&self, name: &str) -> Result<Vec<String>> {
        let browser = self.browser;
        let measured = browser.wait_for(MEASURE)?;
        let [bytes, jump] = ["bytes", "jump"].map(|it| measured[it].as_f64().unwrap_or(f64::MAX));
        println!("{name:<14} {:>6.1} KiB", bytes / 1024.0);
        let mut faults = Vec::new();
        let mut check = |is_good: bool, fault: String| {
            faults.extend((!is_good).then(|| format!("{name}: {fault}")));
        };
        check(bytes <= BYTES_MAX, format!("{:.0} KiB", bytes / 1024.0));
        check(jump <= JUMP_MAX, format!("layout shift: {jump}"));
        // Links on pages that deliberately show an error are expected to fail.
        let leads = !["denied", "fault", "sign-in"].iter().any(|it| name.ends_with(it));
        let dead = if leads { texts(&browser.wait_for(FOLLOW)?) } else { Vec::new() };
        check(dead.is_empty(), format!("broken links: {}", dead.join(", ")));
        let missed = self.missed_by_keyboard()?;
        check(missed.is_empty(), format!("not reachable by keyboard: {}", missed.join(", ")));
        for (width, is_dark) in LOOKS {
            let look = format!("{width}{}", if is_dark { "-dark" } else { "" });
            browser.look(width, is_dark)?;
            let over = browser.run("return document.documentElement.scrollWidth - innerWidth")?;
            check(over.as_f64() <= Some(0.0), format!("{look}: {over} pixels too wide"));
            let over = browser.run(WIDTH_WITH_LONG_ERRORS)?;
            check(
                over.as_f64() <= Some(0.0),
                format!("{look}: {over} pixels too wide with long errors"),
            );
            browser.run(&format!("if (!window.axe) {{ {} }}", self.axe))?;
            for violation in texts(&browser.wait_for(JUDGE)?) {
                check(false, format!("{look}: {violation}"));
            }
            browser.picture(&self.pictures.join(format!("{name}-{look}.png")))?;
        }
        Ok(faults)
    }

    /// Tabs through the page and returns the controls that never received focus.
    fn missed_by_keyboard(&self) -> Result<Vec<String>> {
        let count = self.browser.run(BEGIN_TABS)?;
        let Some(count) = count.as_u64().and_then(|count| usize::try_from(count).ok()) else {
            bail!("the page has no controls: {count}");
        };
        self.browser.press(&TAB.repeat(count + 1))?;
        Ok(texts(&self.browser.run(END_TABS)?))
    }
}

fn texts(list: &Value) -> Vec<String> {
    let texts = list.as_array().into_iter().flatten().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}

/// Script that measures the loaded bytes, the time to first paint and the layout shift.
pub const MEASURE: &str = "
    let jump = 0;
    new PerformanceObserver((list) => list.getEntries().forEach((it) => (jump += it.value)))
        .observe({ type: 'layout-shift', buffered: true });
    const of = (kind) => performance.getEntriesByType(kind);
    const look = () => {
        const paint = of('paint').find((it) => it.name === 'first-contentful-paint')?.startTime;
        if (!paint) return void setTimeout(look, 20);
        const bytes = [...of('navigation'), ...of('resource')].reduce((sum, it) => sum + it.decodedBodySize, 0);
        done({ bytes, paint, jump });
    };
    setTimeout(look, 200);";

/// Script that returns by how many pixels the page overflows while each of its texts ends with a word
/// that is wider than any screen, such as the URL in a storage error.
const WIDTH_WITH_LONG_ERRORS: &str = "
    const added = [...document.querySelectorAll('main :is(h1, h2, p, li, dd, td, summary)')]
        .filter((it) => getComputedStyle(it).whiteSpace === 'normal')
        .map((it) => it.appendChild(document.createTextNode(' ' + 'x'.repeat(400))));
    const over = document.documentElement.scrollWidth - innerWidth;
    added.forEach((it) => it.remove());
    return over;";

/// Script that returns axe-core's violations of WCAG 2.2 and of best practices.
const JUDGE: &str = "
    axe.run({ resultTypes: ['violations'] }).then((found) => done(found.violations.map((it) =>
        `${it.id}: ${it.help}: ${it.nodes.slice(0, 3).map((node) => node.target).join(', ')}`)),
        (error) => done([String(error)]));";

/// Script that requests the page's links and returns the broken ones.
const FOLLOW: &str = "
    const links = new Set([...document.querySelectorAll('a[href]')].map((it) => it.href.split('#')[0]));
    Promise.all([...links].slice(0, 60).map((url) => fetch(url).then((it) => (it.ok ? '' : `${url}: ${it.status}`))))
        .then((all) => done(all.filter(Boolean)), (error) => done([String(error)]));";

const BEGIN_TABS: &str = "
    window.reached = new Set();
    document.addEventListener('focusin', (event) => reached.add(event.target));
    window.controls = [...document.querySelectorAll('a[href], button, input, select, summary, [tabindex=\"0\"]')]
        .filter((it) => it.checkVisibility() && it.type !== 'hidden');
    document.activeElement?.blur();
    return controls.length + 8 * document.querySelectorAll('input[type=datetime-local]').length;";

const END_TABS: &str = "
    return controls.filter((it) => it.isConnected && !reached.has(it)).map((it) => it.outerHTML.slice(0, 80));";
