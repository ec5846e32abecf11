//! The terminal: takes it over, and gives it back whatever happens.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Stop;
use crate::connection::Node;
use crate::top::feed::Feed;
use crate::top::view::{View, Wish};

/// How long the screen may be late with what the node has told.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The terminal in its own mode, until this is dropped.
struct Taken(DefaultTerminal);

impl Drop for Taken {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Fills the screen until the user ends it.
pub(super) fn show(node: &Node, feed: Feed, interval: Duration) -> Result<(), Stop> {
    let mut view = View::new(feed.about.clone());
    let (tabs, wanted) = mpsc::channel();
    let (sender, updates) = mpsc::channel();
    let node = node.clone();
    // Not joined: it may wait for the node.
    std::thread::spawn(move || feed.follow(&node, interval, &wanted, &sender));
    let broken = |error: io::Error| Stop { code: 1, text: format!("the terminal: {error}") };
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(broken)?;
    // In a thread of its own, because crossterm never returns from a terminal that is gone.
    std::thread::spawn(move || {
        if signals.forever().next().is_some() {
            let _ = ratatui::try_restore();
            std::process::exit(0);
        }
    });
    // A panic restores the terminal, too.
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
            // If the thread has ended, so will the screen.
            Wish::List(tab) => _ = tabs.send(tab),
            Wish::End => return Ok(()),
        }
    }
}
