//! The full-screen event loop. It restores the terminal on exit, panic and signals.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Failure;
use crate::connection::NodeOptions;
use crate::top::feed::Feed;
use crate::top::view::{UiAction, View};

/// Input polling timeout, which bounds the delay before an update is drawn.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Guard that keeps the terminal in raw mode on the alternate screen until dropped.
struct TerminalGuard(DefaultTerminal);

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Runs the UI until the user quits.
pub(super) fn show(node: &NodeOptions, feed: Feed, interval: Duration) -> Result<(), Failure> {
    let mut view = View::new(feed.title.clone());
    let (tabs, tab_switches) = mpsc::channel();
    let (sender, updates) = mpsc::channel();
    let node = node.clone();
    // Never joined: the thread may be blocked on the node.
    std::thread::spawn(move || feed.poll(&node, interval, &tab_switches, &sender));
    let terminal_error = |error: io::Error| format!("terminal error: {error}");
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(terminal_error)?;
    // Signals need their own thread, because crossterm never returns once the terminal has hung up.
    std::thread::spawn(move || {
        if signals.forever().next().is_some() {
            let _ = ratatui::try_restore();
            std::process::exit(0);
        }
    });
    // This also installs a panic hook that restores the terminal.
    let mut terminal = TerminalGuard(ratatui::try_init().map_err(terminal_error)?);
    let mut needs_redraw = true;
    loop {
        for update in updates.try_iter() {
            needs_redraw |= view.apply(update);
        }
        if needs_redraw {
            terminal.0.draw(|frame| view.draw(frame)).map_err(terminal_error)?;
        }
        needs_redraw = event::poll(POLL_INTERVAL).map_err(terminal_error)?;
        if !needs_redraw {
            continue;
        }
        let Event::Key(key) = event::read().map_err(terminal_error)? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match view.handle_key(key) {
            UiAction::Nothing => {}
            // Fails only if the polling thread has exited.
            UiAction::List(tab) => _ = tabs.send(tab),
            UiAction::Quit => return Ok(()),
        }
    }
}
