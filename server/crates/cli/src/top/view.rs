//! UI state, rendering and key bindings.

use std::collections::VecDeque;

use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{
    Block, Cell as TableCell, Clear, Padding, Paragraph, RenderDirection, Row, Sparkline, Table,
};
use velodrome_config::human::bytes;
use velodrome_monitoring::sample::Sample;

use crate::table::number;
use crate::top::feed::Update;
use crate::top::lists::{Cell, Column, List, Tab};
use crate::top::{hits, p99};

/// Samples kept for the throughput sparkline.
const HISTORY_MAX: usize = 300;
/// Minimum terminal height for showing the sparkline.
const SPARKLINE_HEIGHT_MIN: u16 = 20;
/// Width of a shard's CPU bar.
const LOAD_WIDTH: usize = 10;

const CORES: &[Column] = &[
    ("core", 4),
    ("busy", 16),
    ("ops/s", 11),
    ("queued", 9),
    ("forwarded", 9),
    ("clients", 8),
    ("keys", 12),
    ("memory", 9),
];

const HELP: &str = "\
Tab, 1 to 4   switch tabs
s, S          sort by the next or previous column
r             reverse the sort order
/             filter rows; Esc clears the filter
Up, Down      scroll; PgUp, PgDn, Home
space         pause
?             this help
q             quit

queued: mean time that requests waited for the shard
forwarded: share of its clients' commands that
           another shard or node executed";

/// What the event loop must do after a key press.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UiAction {
    Nothing,
    /// Fetch the list of the newly selected tab.
    List(Tab),
    Quit,
}

/// A list's sort column and direction.
#[derive(Clone, Copy, Debug, Default)]
struct Order {
    column: usize,
    ascending: bool,
}

#[derive(Default)]
pub(super) struct View {
    title: String,
    sample: Option<Sample>,
    /// Commands per second, newest first.
    history: VecDeque<u64>,
    poll_error: Option<String>,
    tab: Tab,
    list: List,
    orders: [Order; Tab::ALL.len()],
    filter: String,
    is_editing_filter: bool,
    is_paused: bool,
    shows_help: bool,
    scroll_offset: usize,
}

impl View {
    pub(super) fn new(title: String) -> Self {
        let mut orders = [Order::default(); Tab::ALL.len()];
        // Newest slow log entries first.
        orders[Tab::SlowLog as usize] = Order { column: 1, ascending: true };
        Self { title, orders, ..Self::default() }
    }

    /// Applies an update. Returns whether a redraw is needed.
    pub(super) fn apply(&mut self, update: Update) -> bool {
        match update {
            // Switching tabs while paused still loads the new list.
            Update::List(tab, list)
                if tab == self.tab && (!self.is_paused || self.list.is_empty()) =>
            {
                self.list = list;
            }
            Update::List(..) => return false,
            _ if self.is_paused => return false,
            Update::Sample(sample) => {
                self.poll_error = None;
                self.history.push_front(sample.ops);
                self.history.truncate(HISTORY_MAX);
                self.sample = Some(*sample);
            }
            Update::PollFailed(reason) => self.poll_error = Some(reason),
        }
        true
    }

    pub(super) fn handle_key(&mut self, key: KeyEvent) -> UiAction {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            return UiAction::Quit;
        }
        if self.shows_help {
            self.shows_help = false;
            return UiAction::Nothing;
        }
        if self.is_editing_filter {
            self.edit(key.code);
            return UiAction::Nothing;
        }
        let tabs = Tab::ALL.len();
        let columns = self.tab.columns().len();
        let order = &mut self.orders[self.tab as usize];
        match key.code {
            KeyCode::Char('q') => return UiAction::Quit,
            KeyCode::Esc if self.filter.is_empty() => return UiAction::Quit,
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Char('?' | 'h') => self.shows_help = true,
            KeyCode::Char('/') => self.is_editing_filter = true,
            KeyCode::Char(' ' | 'p') => self.is_paused = !self.is_paused,
            KeyCode::Char('s') => order.column = (order.column + 1) % columns,
            KeyCode::Char('S') => order.column = (order.column + columns - 1) % columns,
            KeyCode::Char('r') => order.ascending = !order.ascending,
            KeyCode::Up => self.scroll_offset = self.scroll_offset.saturating_sub(1),
            KeyCode::Down => self.scroll_offset += 1,
            KeyCode::PageUp => self.scroll_offset = self.scroll_offset.saturating_sub(10),
            KeyCode::PageDown => self.scroll_offset += 10,
            KeyCode::Home => self.scroll_offset = 0,
            KeyCode::Tab | KeyCode::Right => return self.switch_tab(self.tab as usize + 1),
            KeyCode::BackTab | KeyCode::Left => {
                return self.switch_tab(self.tab as usize + tabs - 1);
            }
            KeyCode::Char(digit @ '1'..='4') => {
                return self.switch_tab(digit as usize - '1' as usize);
            }
            _ => {}
        }
        UiAction::Nothing
    }

    /// Applies a key press to the row filter that is being typed.
    fn edit(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(ch) => self.filter.push(ch),
            KeyCode::Backspace => _ = self.filter.pop(),
            KeyCode::Enter => self.is_editing_filter = false,
            KeyCode::Esc => {
                self.filter.clear();
                self.is_editing_filter = false;
            }
            _ => {}
        }
    }

    fn switch_tab(&mut self, tab: usize) -> UiAction {
        self.tab = Tab::ALL[tab % Tab::ALL.len()];
        self.list.clear();
        self.scroll_offset = 0;
        UiAction::List(self.tab)
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let area = frame.area();
        let header = self.header(area.width);
        let cores = self.sample.as_ref().map_or(0, |sample| sample.cores.cpu.len()) as u16;
        let sparkline_height = if area.height >= SPARKLINE_HEIGHT_MIN { 3 } else { 0 };
        let [top, history, middle, tabs, bottom] = Layout::vertical([
            Constraint::Length(header.height() as u16),
            Constraint::Length(sparkline_height),
            // The lists keep at least half of the screen.
            Constraint::Length((cores + 1).min(area.height / 3) + 1),
            Constraint::Length(1),
            Constraint::Fill(1),
        ])
        .areas(area);
        frame.render_widget(Paragraph::new(header), top);
        let history_shown: Vec<u64> = self.history.iter().copied().collect();
        let sparkline = Sparkline::default().data(&history_shown).style(Color::Cyan);
        frame.render_widget(sparkline.direction(RenderDirection::RightToLeft), history);
        let rows = self.sample.as_ref().map(core_rows).unwrap_or_default();
        // If not all shards fit, show the busiest.
        let all_fit = rows.len() <= usize::from(middle.height.saturating_sub(2));
        let order = Order { column: usize::from(!all_fit), ascending: all_fit };
        draw_table(frame, middle, CORES, &sorted(rows.iter(), order), None);
        frame.render_widget(self.tabs(), tabs);
        let order = self.orders[self.tab as usize];
        let needle = self.filter.to_lowercase();
        let matches =
            |row: &&Vec<Cell>| row.iter().any(|cell| cell.text.to_lowercase().contains(&needle));
        let rows = sorted(self.list.iter().filter(matches), order);
        self.scroll_offset = self.scroll_offset.min(rows.len().saturating_sub(1));
        draw_table(frame, bottom, self.tab.columns(), &rows[self.scroll_offset..], Some(order));
        if self.shows_help {
            draw_help(frame, area);
        }
    }

    /// The header, wrapped to `width`.
    fn header(&self, width: u16) -> Text<'static> {
        let mut text = Text::from(Line::from(vec![self.title.clone().bold()]));
        if self.is_paused {
            text.lines[0].push_span("  PAUSED".yellow().bold());
        }
        if let Some(reason) = &self.poll_error {
            text.push_line(reason.clone().red());
        }
        let Some(sample) = &self.sample else { return text };
        let (used, limit) = (sample.memory_bytes, sample.memory_max_bytes);
        let full = used as f64 / limit.max(1) as f64;
        let memory = format!("{} of {} ({:.0} %)", bytes(used), bytes(limit), full * 100.0);
        let delays = sample.delays.iter().take(2);
        let delays = delays.map(|it| format!("; {:.0} % {}", it.share * 100.0, it.cause.name()));
        let parts = format!("{} execution{}", p99(sample.executed), delays.collect::<String>());
        let metrics = [
            ("ops/s", number(sample.ops)),
            ("hits", hits(sample)),
            ("p99", format!("{} ({parts})", p99(sample.total))),
            ("memory", memory),
            ("evicted/s", number(sample.evicted)),
            ("keys", number(sample.items)),
            ("clients", number(sample.connections)),
        ];
        let mut line = Line::default();
        for (name, value) in metrics {
            let len = name.len() + value.chars().count() + 3;
            if line.width() > 0 && line.width() + len > usize::from(width) + 2 {
                text.push_line(std::mem::take(&mut line));
            }
            line.push_span(format!("{name} ").dim());
            line.push_span(Span::from(value).bold());
            line.push_span("  ");
        }
        text.push_line(line);
        text
    }

    fn tabs(&self) -> Line<'static> {
        let mut line = Line::default();
        for tab in Tab::ALL {
            let title = format!(" {} ", tab.title());
            line.push_span(if tab == self.tab { title.reversed().bold() } else { title.into() });
        }
        match (self.is_editing_filter, self.filter.is_empty()) {
            (true, _) => line.push_span(format!("  /{}▏", self.filter).yellow()),
            (false, false) => line.push_span(format!("  filter: {}", self.filter).yellow()),
            (false, true) => line.push_span("  ? for help".dim()),
        }
        line
    }
}

/// The rows of the per-shard table in `velodrome top`.
fn core_rows(sample: &Sample) -> List {
    let cores = &sample.cores;
    let count = |counts: &[u64], core| counts.get(core).copied().unwrap_or(0);
    let share = |shares: &[f32], core| f64::from(shares.get(core).copied().unwrap_or(0.0));
    let row = |core: usize| {
        let busy = share(&cores.cpu, core);
        let filled = "■".repeat(LOAD_WIDTH.min((busy * LOAD_WIDTH as f64).round() as usize));
        let load = format!("{filled:·<LOAD_WIDTH$} {:>3.0} %", busy * 100.0);
        let (queued, forwarded) = (share(&cores.queued_us, core), share(&cores.crossing, core));
        vec![
            Cell::number(core as f64, core.to_string()),
            Cell::number(busy, load),
            Cell::count(count(&cores.ops, core)),
            Cell::number(queued, format!("{queued:.1} µs")),
            Cell::number(forwarded, format!("{:.0} %", forwarded * 100.0)),
            Cell::count(count(&cores.connections, core)),
            Cell::count(count(&cores.items, core)),
            Cell::bytes(count(&cores.memory_bytes, core)),
        ]
    };
    (0..cores.cpu.len()).map(row).collect()
}

fn sorted<'a>(rows: impl Iterator<Item = &'a Vec<Cell>>, order: Order) -> Vec<&'a Vec<Cell>> {
    let mut rows: Vec<&Vec<Cell>> = rows.collect();
    rows.sort_by(|one, other| {
        let (one, other) = (&one[order.column], &other[order.column]);
        // By default, numbers descend and text ascends.
        let by_default = match (one.number, other.number) {
            (Some(one), Some(other)) => other.total_cmp(&one),
            _ => one.text.cmp(&other.text),
        };
        if order.ascending { by_default.reverse() } else { by_default }
    });
    rows
}

/// Returns the indexes of the columns that fit: always the last, which identifies the row, and as many
/// of the others as possible.
fn visible_columns(columns: &[Column], width: u16) -> Vec<usize> {
    let last = columns.len() - 1;
    let mut used = columns[last].1;
    let fits = |at: &usize| {
        used += columns[*at].1 + 1;
        used <= width
    };
    (0..last).take_while(fits).chain([last]).collect()
}

fn draw_table(
    frame: &mut Frame<'_>,
    area: Rect,
    columns: &[Column],
    rows: &[&Vec<Cell>],
    order: Option<Order>,
) {
    let shown = visible_columns(columns, area.width);
    let is_number = |at: usize| rows.first().is_some_and(|row| row[at].number.is_some());
    let align = |at| if is_number(at) { Alignment::Right } else { Alignment::Left };
    let widths = shown.iter().map(|at| match *at == columns.len() - 1 && !is_number(*at) {
        true => Constraint::Fill(1),
        false => Constraint::Length(columns[*at].1),
    });
    let header = Row::new(shown.iter().map(|at| {
        let is_sorted = order.is_some_and(|order| order.column == *at);
        let style = if is_sorted { Style::new().underlined().bold() } else { Style::new().dim() };
        TableCell::from(Text::styled(columns[*at].0, style).alignment(align(*at)))
    }));
    let rows = rows.iter().take(usize::from(area.height)).map(|row| {
        let text = |at: &usize| Text::from(row[*at].text.as_str()).alignment(align(*at));
        Row::new(shown.iter().map(text))
    });
    frame.render_widget(Table::new(rows, widths).header(header), area);
}

fn draw_help(frame: &mut Frame<'_>, area: Rect) {
    let help = Text::from(HELP);
    let (width, height) = (help.width() as u16 + 4, help.height() as u16 + 2);
    let popup = area.centered(Constraint::Length(width), Constraint::Length(height));
    frame.render_widget(Clear, popup);
    let block = Block::bordered().title(" Keys ").padding(Padding::horizontal(1));
    frame.render_widget(Paragraph::new(help).block(block), popup);
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use velodrome_monitoring::sample::Cores;

    use super::*;

    fn sample(cores: usize) -> Sample {
        Sample {
            at_ms: 0,
            replication_lag_ms: 0,
            ops: 1234,
            hits: 3,
            misses: 1,
            errors: 0,
            server_errors: 0,
            evicted: 0,
            expired: 0,
            input_bytes: 0,
            output_bytes: 0,
            connections: 5,
            items: 7,
            memory_bytes: 1 << 20,
            memory_max_bytes: 4 << 20,
            client_bytes: 0,
            total: None,
            executed: None,
            delays: Vec::new(),
            replication_lag: 0,
            cores: Cores {
                cpu: (0..cores).map(|core| core as f32 / 100.0).collect(),
                ..Cores::default()
            },
        }
    }

    fn screen(view: &mut View, width: u16, height: u16) -> String {
        let mut terminal =
            Terminal::new(TestBackend::new(width, height)).expect("a test backend cannot fail");
        terminal.draw(|frame| view.draw(frame)).expect("drawing succeeds");
        terminal.backend().to_string()
    }

    fn press(view: &mut View, keys: &str) {
        for key in keys.chars() {
            assert_eq!(
                view.handle_key(KeyEvent::from(KeyCode::Char(key))),
                UiAction::Nothing,
                "{key}"
            );
        }
    }

    fn view() -> View {
        let mut view = View::new("velodrome".into());
        view.apply(Update::Sample(sample(2).into()));
        let row = |per_s: f64, name: &str| {
            let number = |number: f64| Cell::number(number, number.to_string());
            let name = Cell { text: name.into(), number: None };
            vec![number(per_s), number(1.0), number(1.0), number(1.0), number(1.0), name]
        };
        view.apply(Update::List(Tab::Commands, vec![row(5.0, "set"), row(90.0, "get")]));
        view
    }

    #[test]
    fn renders_at_every_terminal_size() {
        let mut view = view();
        view.apply(Update::Sample(sample(64).into()));
        for (width, height) in [(1, 1), (9, 40), (40, 12), (80, 24), (300, 100)] {
            for _ in 0..2 {
                screen(&mut view, width, height);
                press(&mut view, "?");
            }
        }
        let shown = screen(&mut view, 80, 24);
        assert!(
            shown.contains("hits 75.0 %") && shown.contains("1 MiB of 4 MiB (25 %)"),
            "{shown}"
        );
        assert!(
            shown.contains("63 %") && !shown.contains("  50 ■"),
            "the busiest are shown: {shown}"
        );
    }

    #[test]
    fn rows_are_sorted_and_filtered() {
        let mut view = view();
        let order = |view: &mut View| {
            let shown = screen(view, 100, 30);
            let line_of = |name| shown.lines().position(|line| line.contains(name));
            (line_of("90"), line_of("set"))
        };
        let (get, set) = order(&mut view);
        assert!(get < set);
        press(&mut view, "r");
        let (get, set) = order(&mut view);
        assert!(get > set);
        press(&mut view, "/SE");
        let (get, set) = order(&mut view);
        assert!(get.is_none() && set.is_some());
        view.handle_key(KeyEvent::from(KeyCode::Esc));
        assert!(order(&mut view).0.is_some());
        assert_eq!(view.handle_key(KeyEvent::from(KeyCode::Tab)), UiAction::List(Tab::HotKeys));
        assert_eq!(
            view.handle_key(KeyEvent::from(KeyCode::BackTab)),
            UiAction::List(Tab::Commands)
        );
        assert_eq!(view.handle_key(KeyEvent::from(KeyCode::Char('q'))), UiAction::Quit);
    }

    #[test]
    fn pausing_freezes_the_display() {
        let mut view = view();
        press(&mut view, " ");
        assert!(!view.apply(Update::Sample(sample(3).into())));
        assert!(screen(&mut view, 80, 24).contains("PAUSED"));
        press(&mut view, " ");
        assert!(view.apply(Update::PollFailed("node unreachable".into())));
        assert!(screen(&mut view, 80, 24).contains("node unreachable"));
        assert!(view.apply(Update::Sample(sample(3).into())));
        assert!(!screen(&mut view, 80, 24).contains("node unreachable"));
    }
}
