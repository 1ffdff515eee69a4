//! Saves screenshots of every page, without the checks.

use std::path::Path;

use anyhow::Result;
use xtask::interrupt::Interrupt;

use super::browser::Browser;
use super::{NO_USERS_PAGES, PAGES, serve, sign_in};

const WIDTH: u32 = 1280;
const README_WIDTH: u32 = 1100;

/// Saves each page in both themes, and the README's picture as `dashboard.png`.
pub fn save_all(
    browser: &Browser,
    program: &Path,
    folder: &Path,
    pictures: &Path,
    interrupt: &Interrupt,
) -> Result<()> {
    let save = |url: &str, pages: &[(&str, &str)]| {
        pages.iter().try_for_each(|(name, path)| {
            interrupt.check()?;
            browser.open(&format!("{url}{path}"))?;
            [("light", false), ("dark", true)].into_iter().try_for_each(|(theme, is_dark)| {
                browser.look(WIDTH, is_dark)?;
                browser.picture(&pictures.join(format!("{name}-{theme}.png")))
            })
        })
    };
    let (_agent, url, token) = serve(program, folder, &["31"], interrupt)?;
    save(&url, &[("sign-in", "/")])?;
    sign_in(browser, &token, interrupt)?;
    save(&url, &PAGES)?;
    let (_agent, url, _) = serve(program, folder, &["2", "--no-users"], interrupt)?;
    save(&url, &NO_USERS_PAGES)?;
    browser.look(README_WIDTH, false)?;
    browser.open(&format!("{url}/clusters/cluster-001"))?;
    browser.picture_down_to("#trends", &pictures.join("dashboard.png"))
}
