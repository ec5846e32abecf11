//! The full-screen event loop. It restores the terminal on exit, panic and signals.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Failure;
use crate::connection::Node;
use crate::top::feed::Feed;
use crate::top::view::{View, Wish};

/// Input polling timeout, which bounds the delay before an update is drawn.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Guard that keeps the terminal in raw mode on the alternate screen until dropped.
struct Taken(DefaultTerminal);

impl Drop for Taken {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Runs the UI until the user quits.
pub(super) fn show(node: &Node, feed: Feed, interval: Duration) -> Result<(), Failure> {
    let mut view = View::new(feed.about.clone());
    let (tabs, wanted) = mpsc::channel();
    let (sender, updates) = mpsc::channel();
    let node = node.clone();
    // Never joined: the thread may be blocked on the node.
    std::thread::spawn(move || feed.follow(&node, interval, &wanted, &sender));
    let broken = |error: io::Error| Failure { code: 1, text: format!("terminal error: {error}") };
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(broken)?;
    // Signals need their own thread, because crossterm never returns once the terminal has hung up.
    std::thread::spawn(move || {
        if signals.forever().next().is_some() {
            let _ = ratatui::try_restore();
            std::process::exit(0);
        }
    });
    // This also installs a panic hook that restores the terminal.
    let mut terminal = Taken(ratatui::try_init().map_err(broken)?);
    let mut is_changed = true;
    loop {
        for update in updates.try_iter() {
            is_changed |= view.take(update);
        }
        if is_changed {
            terminal.0.draw(|frame| view.draw(frame)).map_err(broken)?;
        }
        is_changed = event::poll(LOOK_PAUSE).map_err(broken)?;
        if !is_changed {
            continue;
        }
        let Event::Key(key) = event::read().map_err(broken)? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match view.press(key) {
            Wish::Nothing => {}
            // Fails only if the polling thread has exited.
            Wish::List(tab) => _ = tabs.send(tab),
            Wish::End => return Ok(()),
        }
    }
}
