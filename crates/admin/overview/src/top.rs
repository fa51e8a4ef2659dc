//! A full-screen, periodically refreshed view of the cluster. `Screen` holds the display logic and depends on
//! neither a terminal nor a cluster.

use crate::pods::Platform;
use crate::stat::DisplayOptions;
use crate::view;
use crate::volume_status::{TOP_COLUMNS, top_table};
use anyhow::{Context, Result};
use manage::volumes::Statuses;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Sparkline, Wrap};
use ratatui::{DefaultTerminal, Frame};
use session::monitor::{Monitor, Snapshot};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use terminal::table::{Key, Table};
use terminal::{escape, units};

/// The content of the lower pane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pane {
    All,
    Mds,
    Cs,
    Clients,
    Volumes,
    Events,
    Help,
}

const HELP: &str = "a  all tables            s  sort by the next column
m  metadata servers      r  reverse the sort order
c  chunk servers         /  filter rows; Enter confirms, Esc clears
t  clients and gateways  V  toggle the verbose summary
v  volumes               up, down, page up, page down: scroll
e  events                q  quit
h  this help";

/// Number of samples kept for the read and write graphs.
const HISTORY: usize = 300;

/// Sorts the volumes by IOPS.
const BUSIEST_FIRST: Key = Key { column: 2, descending: true };
/// The pane with all tables shows this many volumes.
const FIRST_VOLUMES: usize = 5;

/// The display state.
struct Screen {
    name: String,
    options: DisplayOptions,
    pane: Pane,
    verbose: bool,
    /// Number of lines scrolled off the top.
    scroll: usize,
    filter: String,
    /// Whether the user is editing the filter.
    typing: bool,
    reads: VecDeque<u64>,
    writes: VecDeque<u64>,
    snapshot: Option<Snapshot>,
    /// With their health and load.
    volumes: Table,
    volume_order: Key,
    last_error: Option<String>,
}

impl Screen {
    fn new(name: &str, shape: DisplayOptions) -> Screen {
        Screen {
            name: name.into(),
            options: shape,
            pane: Pane::All,
            verbose: false,
            scroll: 0,
            filter: String::new(),
            typing: false,
            reads: VecDeque::new(),
            writes: VecDeque::new(),
            snapshot: None,
            volumes: Table { columns: TOP_COLUMNS, rows: Vec::new() },
            volume_order: BUSIEST_FIRST,
            last_error: None,
        }
    }
    fn update(&mut self, snapshot: Snapshot, statuses: &Statuses) {
        self.volumes = top_table(snapshot.volumes.as_deref().unwrap_or_default(), statuses);
        self.volumes.sort(&[self.volume_order]);
        let l = snapshot.report.load;
        for (history, bytes) in [(&mut self.reads, l.read_bytes), (&mut self.writes, l.write_bytes)] {
            history.push_back(l.rate(bytes) as u64);
            if history.len() > HISTORY {
                history.pop_front();
            }
        }
        self.snapshot = Some(snapshot);
        self.last_error = None;
    }
    /// Handles a key press. Returns false to quit.
    fn handle_key(&mut self, k: KeyEvent) -> bool {
        if k.code == KeyCode::Char('c') && k.modifiers.contains(KeyModifiers::CONTROL) {
            return false;
        }
        if self.typing {
            match k.code {
                KeyCode::Enter => self.typing = false,
                KeyCode::Esc => (self.typing, self.filter) = (false, String::new()),
                KeyCode::Backspace => drop(self.filter.pop()),
                KeyCode::Char(c) => self.filter.push(c),
                _ => {}
            }
            return true;
        }
        let part = match k.code {
            KeyCode::Char('q') => return false,
            KeyCode::Char('a') | KeyCode::Esc => Some(Pane::All),
            KeyCode::Char('m') => Some(Pane::Mds),
            KeyCode::Char('c') => Some(Pane::Cs),
            KeyCode::Char('t') => Some(Pane::Clients),
            KeyCode::Char('v') => Some(Pane::Volumes),
            KeyCode::Char('e') => Some(Pane::Events),
            KeyCode::Char('h' | '?') => Some(Pane::Help),
            _ => None,
        };
        if let Some(part) = part {
            (self.pane, self.scroll) = (part, 0);
            return true;
        }
        match k.code {
            KeyCode::Char('/') => (self.typing, self.filter) = (true, String::new()),
            KeyCode::Char('V') => self.verbose = !self.verbose,
            KeyCode::Char('s') => self.sort(|k, columns| Key { column: (k.column + 1) % columns, ..k }),
            KeyCode::Char('r') => self.sort(|k, _| Key { descending: !k.descending, ..k }),
            KeyCode::Down => self.scroll += 1,
            KeyCode::Up => self.scroll = self.scroll.saturating_sub(1),
            KeyCode::PageDown => self.scroll += 10,
            KeyCode::PageUp => self.scroll = self.scroll.saturating_sub(10),
            _ => {}
        }
        true
    }
    /// Changes the sort order of the visible table, or of the chunk server table if all are visible.
    fn sort(&mut self, to: impl Fn(Key, usize) -> Key) {
        let (i, columns) = match self.pane {
            Pane::Volumes => {
                self.volume_order = to(self.volume_order, TOP_COLUMNS.len());
                return self.volumes.sort(&[self.volume_order]);
            }
            Pane::Mds => (0, view::MDS.len()),
            Pane::Clients => (2, view::CLIENTS.len()),
            _ => (1, view::CS.len()),
        };
        let now = self.options.orders[i].first().copied().unwrap_or(Key { column: 0, descending: false });
        self.options.orders[i] = vec![to(now, columns)];
    }

    fn head(&self) -> Vec<String> {
        let Some(snapshot) = &self.snapshot else {
            let state =
                if self.last_error.is_some() { "unknown: no metadata server is responding" } else { "connecting" };
            return vec![format!("Cluster '{}': {state}", self.name)];
        };
        let mut lines = view::summary(&self.name, snapshot, self.options.low_space, Platform::of_this_process());
        if self.verbose {
            lines.extend(view::verbose_summary(&snapshot.report));
        }
        lines
    }
    /// Returns the lines of the lower pane. The flag is set for table headers.
    fn body(&self) -> Vec<(bool, String)> {
        let Some(Snapshot { report: r, .. }) = &self.snapshot else { return vec![] };
        let plain = |lines: Vec<String>| lines.into_iter().map(|l| (false, l)).collect::<Vec<_>>();
        let shown = |t: &Table| {
            let mut t = t.clone();
            t.filter(&self.filter);
            t.lines(" ").into_iter().enumerate().map(|(i, l)| (i == 0, l)).collect::<Vec<_>>()
        };
        let [mds, cs, clients] = self.options.tables(r);
        match self.pane {
            Pane::Mds => shown(&mds),
            Pane::Cs => shown(&cs),
            Pane::Clients => shown(&clients),
            Pane::Volumes => shown(&self.volumes),
            Pane::All => {
                let mut tables = vec![shown(&mds), shown(&cs), shown(&clients)];
                let rows = Vec::from_iter(self.volumes.rows.iter().take(FIRST_VOLUMES).cloned());
                tables.extend((!rows.is_empty()).then(|| shown(&Table { columns: TOP_COLUMNS, rows })));
                tables.join(&(false, String::new()))
            }
            Pane::Help => plain(HELP.lines().map(str::to_owned).collect()),
            Pane::Events => {
                let wanted = |l: &String| l.to_lowercase().contains(&self.filter.to_lowercase());
                let newest = r.events.iter().rev();
                let line = |e: &wire::status::EventReport| {
                    format!("{}  {:<4}  {:<4}  {}", units::time(e.time), e.source, e.severity, escape::text(&e.text))
                };
                plain(newest.map(line).filter(wanted).collect())
            }
        }
    }
    fn foot(&self) -> String {
        match (&self.last_error, self.typing, self.filter.is_empty()) {
            (Some(why), ..) => escape::text(why).into_owned(),
            (_, true, _) => format!("filter: {}_", self.filter),
            (_, false, false) => format!("filter: `{}` (/ to change)   h help   q quit", self.filter),
            _ => "a all  m mds  c cs  t clients  v volumes  e events  s sort  / filter  h help  q".into(),
        }
    }
    fn draw(&mut self, f: &mut Frame<'_>) {
        let width = usize::from(f.area().width);
        let fit = |line: String| if line.chars().count() > width { crate::stat::wrap(&line) } else { vec![line] };
        let head = Vec::from_iter(self.head().into_iter().flat_map(fit));
        let body = self.body();
        let parts =
            [Constraint::Length(head.len() as u16), Constraint::Length(1), Constraint::Min(1), Constraint::Length(1)];
        let [top, history, rest, foot] = Layout::vertical(parts).areas(f.area());
        f.render_widget(Paragraph::new(head.iter().map(|l| Line::from(escape::text(l))).collect::<Vec<_>>()), top);
        let [r, reads, w, writes] = Layout::horizontal([
            Constraint::Length(5),
            Constraint::Fill(1),
            Constraint::Length(7),
            Constraint::Fill(1),
        ])
        .areas(history);
        f.render_widget(Paragraph::new("read "), r);
        f.render_widget(Paragraph::new(" write "), w);
        for (area, history, colour) in [(reads, &self.reads, Color::Green), (writes, &self.writes, Color::Yellow)] {
            let newest = history.iter().skip(history.len().saturating_sub(area.width.into())).copied();
            f.render_widget(Sparkline::default().data(newest.collect::<Vec<_>>()).style(Style::new().fg(colour)), area);
        }
        // Events wrap because their message comes last. Table rows are truncated.
        let wraps = self.pane == Pane::Events;
        self.scroll = self.scroll.min(body.len().saturating_sub(if wraps { 1 } else { rest.height.into() }));
        let title = Style::new().add_modifier(Modifier::REVERSED);
        let line = |(marked, text): (bool, String)| if marked { Line::styled(text, title) } else { Line::from(text) };
        let lines: Vec<Line<'_>> = body.into_iter().skip(self.scroll).map(line).collect();
        let text = Paragraph::new(lines);
        f.render_widget(if wraps { text.wrap(Wrap { trim: true }) } else { text }, rest);
        f.render_widget(Paragraph::new(self.foot()).style(Style::new().add_modifier(Modifier::DIM)), foot);
    }
}

/// Interval between keyboard polls.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Takes over the terminal and shows the cluster `name`, refreshed at the interval `every`, until the user quits.
pub fn run(mut monitor: Monitor, name: &str, options: DisplayOptions, every: Duration) -> Result<()> {
    let mut screen = Screen::new(name, options);
    let mut terminal = ratatui::try_init().context("failed to initialize the terminal")?;
    let ended = show(&mut monitor, &mut terminal, &mut screen, every);
    ratatui::restore();
    ended
}

/// After a failure, the health and the load of all volumes are unknown.
fn read_statuses(monitor: &mut Monitor, snapshot: &Snapshot) -> Statuses {
    let Some((leader, volumes)) = monitor.leader().zip(snapshot.volumes.as_ref()) else { return Statuses::default() };
    Statuses::read(leader, volumes).inspect_err(|_| monitor.forget_leader()).unwrap_or_default()
}

fn show(monitor: &mut Monitor, terminal: &mut DefaultTerminal, screen: &mut Screen, every: Duration) -> Result<()> {
    let mut last_poll: Option<Instant> = None;
    loop {
        if last_poll.is_none_or(|t| t.elapsed() >= every) {
            match monitor.poll_with_space() {
                Ok(snapshot) => {
                    let statuses = read_statuses(monitor, &snapshot);
                    screen.update(snapshot, &statuses);
                }
                Err(e) => (screen.snapshot, screen.last_error) = (None, Some(format!("{e:#}"))),
            }
            last_poll = Some(Instant::now());
        }
        terminal.draw(|f| screen.draw(f))?;
        std::thread::sleep(INPUT_POLL_INTERVAL);
        while event::poll(Duration::ZERO)? {
            if let Event::Key(k) = event::read()?
                && k.kind != KeyEventKind::Release
                && !screen.handle_key(k)
            {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use types::CsId;
    use wire::status::{ClusterReport, CsReport};

    fn screen() -> Screen {
        let options = DisplayOptions { numeric: true, ..DisplayOptions::default() };
        let mut s = Screen::new("mycl", options);
        let cs = |id: u32| CsReport { id: CsId(id), addr: format!("host{id}:1"), ..CsReport::default() };
        let r = ClusterReport { current: true, cs: (1025..1065).map(cs).collect(), ..ClusterReport::default() };
        s.update(Snapshot { report: Box::new(r), ..Snapshot::default() }, &Statuses::default());
        s
    }
    fn shown(s: &mut Screen) -> Vec<String> {
        let mut t = Terminal::new(TestBackend::new(80, 24)).unwrap();
        t.draw(|f| s.draw(f)).unwrap();
        let b = t.backend().buffer();
        (0..24).map(|y| (0..80).map(|x| b[(x, y)].symbol()).collect::<String>().trim_end().to_owned()).collect()
    }
    fn press(s: &mut Screen, keys: &str) -> bool {
        keys.chars().all(|c| s.handle_key(KeyEvent::from(if c == '\n' { KeyCode::Enter } else { KeyCode::Char(c) })))
    }

    #[test]
    fn long_lines_of_the_summary_are_wrapped() {
        let mut s = screen();
        s.name = "n".repeat(68);
        let summary = s.head().join(" ");
        let screen = shown(&mut s).join(" ");
        assert!(s.head()[0].len() > 80, "{summary}");
        let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(words(&screen).starts_with(&words(&summary)), "{screen}");
    }

    #[test]
    fn keys_choose_what_is_shown() {
        let mut s = screen();
        let all = shown(&mut s);
        assert!(all[0].starts_with("Cluster 'mycl'") && all[23].starts_with("a all"), "{all:#?}");
        assert!(all.iter().any(|l| l.starts_with("MDSID")) && all.iter().any(|l| l.starts_with("1025")));
        assert!(press(&mut s, "c"));
        s.handle_key(KeyEvent::from(KeyCode::PageDown));
        assert!(!shown(&mut s).iter().any(|l| l.starts_with("1025")), "the first row has scrolled off");
        for _ in 0..9 {
            s.handle_key(KeyEvent::from(KeyCode::PageDown));
        }
        assert!(shown(&mut s)[22].contains("1064"), "scrolling stops at the last row");
        assert!(press(&mut s, "cr"));
        assert!(shown(&mut s)[9].contains("1064"), "{:#?}", shown(&mut s));
        assert!(press(&mut s, "/host1030\n"));
        let found: Vec<String> = shown(&mut s).into_iter().filter(|l| l.ends_with(":1")).collect();
        assert!(found.len() == 1 && found[0].contains("1030"), "{found:?}");
        assert!(press(&mut s, "h") && shown(&mut s).iter().any(|l| l.contains("this help")));
        assert!(!press(&mut s, "q"));
    }
}
