//! How a cluster looks on a terminal: three lists below a line, one of them in focus.

use super::Shown;
use crate::output::{self, short};
use matrixai_proto::v1;
use ratatui::{
    Frame,
    crossterm::event::KeyCode,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style},
    widgets::{Block, Paragraph, Row, Table, TableState},
};

/// Rows by which a page key moves.
const PAGE: u16 = 10;

/// Which list keys move.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Focus {
    #[default]
    Machines,
    Jobs,
    Events,
}

/// What the person who looks has chosen.
#[derive(Debug, Default)]
pub(super) struct View {
    focus: Focus,
    machines: TableState,
    jobs: TableState,
    /// Counted from the newest.
    events: TableState,
}

impl View {
    #[cfg(test)]
    pub(super) fn focus(&self) -> Focus {
        self.focus
    }

    /// A key that does not end it.
    pub(super) fn press(&mut self, key: KeyCode) {
        let list = match self.focus {
            Focus::Machines => &mut self.machines,
            Focus::Jobs => &mut self.jobs,
            Focus::Events => &mut self.events,
        };
        match key {
            KeyCode::Down | KeyCode::Char('j') => list.select_next(),
            KeyCode::Up | KeyCode::Char('k') => list.select_previous(),
            KeyCode::PageDown => list.scroll_down_by(PAGE),
            KeyCode::PageUp => list.scroll_up_by(PAGE),
            KeyCode::Home => list.select_first(),
            KeyCode::End => list.select_last(),
            KeyCode::Tab => {
                self.focus = match self.focus {
                    Focus::Machines => Focus::Jobs,
                    Focus::Jobs => Focus::Events,
                    Focus::Events => Focus::Machines,
                }
            }
            _ => {}
        }
    }
}

/// Draws everything.
pub(super) fn draw(frame: &mut Frame<'_>, shown: &Shown, view: &mut View) {
    let rows =
        [Constraint::Length(1), Constraint::Fill(3), Constraint::Fill(2), Constraint::Fill(2), Constraint::Length(1)];
    let [head, machines, jobs, events, foot] = Layout::vertical(rows).areas(frame.area());
    frame.render_widget(Paragraph::new(title(shown)).style(Style::new().add_modifier(Modifier::BOLD)), head);
    let widths = [11, 10, 12, 14, 12, 8].map(Constraint::Length);
    let cells = shown.machines.iter().map(|machine| (machine_cells(machine), machine_colour(machine)));
    list(
        frame,
        machines,
        ("Machines", &MACHINE_HEAD),
        &widths,
        cells.collect(),
        view.focus == Focus::Machines,
        &mut view.machines,
    );
    let widths = [Constraint::Length(11), Constraint::Fill(1), Constraint::Length(12), Constraint::Length(18)];
    let cells = shown.jobs.iter().map(|job| (job_cells(job), job_colour(job)));
    list(frame, jobs, ("Jobs", &JOB_HEAD), &widths, cells.collect(), view.focus == Focus::Jobs, &mut view.jobs);
    let widths = [Constraint::Length(9), Constraint::Length(20), Constraint::Fill(1)];
    let cells = shown
        .events
        .iter()
        .rev()
        .map(|event| (vec![event.index.to_string(), event.kind.clone(), event.text.clone()], Color::Reset));
    list(
        frame,
        events,
        ("Events", &EVENT_HEAD),
        &widths,
        cells.collect(),
        view.focus == Focus::Events,
        &mut view.events,
    );
    let help = match &shown.trouble {
        Some((why, since)) => format!("as it was {} s ago: {why}", since.elapsed().as_secs()),
        None => "tab: next list   ↑ ↓ PgUp PgDn Home End: move   q: end".to_owned(),
    };
    frame.render_widget(Paragraph::new(help).style(Style::new().add_modifier(Modifier::DIM)), foot);
}

/// The same as plain text, for pipes and records.
pub(super) fn page(shown: &Shown) -> String {
    let machines: Vec<Vec<String>> = shown.machines.iter().map(machine_cells).collect();
    let jobs: Vec<Vec<String>> = shown.jobs.iter().map(job_cells).collect();
    let (machines, jobs) = (output::table(&MACHINE_HEAD, &machines), output::table(&JOB_HEAD, &jobs));
    let plain = |text: String| output::harmless(&text.replace(|c: char| c.is_control() && c != '\n', ""));
    plain(format!("{}\n\n{machines}\n{jobs}", title(shown)))
}

const MACHINE_HEAD: [&str; 6] = ["machine", "status", "class", "speed", "power", "round trip"];
const JOB_HEAD: [&str; 4] = ["job", "name", "state", "done"];
const EVENT_HEAD: [&str; 3] = ["entry", "event", "what happened"];

fn title(shown: &Shown) -> String {
    let status = &shown.status;
    let heard = status.nodes.iter().filter(|node| node.heard_ms < 3_000).count();
    let open = shown.jobs.iter().filter(|job| crate::follow::is_open(job)).count();
    let there = shown.machines.iter().filter(|machine| machine.status != "offline").count();
    let leader = if status.leader == 0 { "no leader".to_owned() } else { format!("leader {}", status.leader) };
    format!(
        "cluster {}   {heard} of {} coordinators, {leader}, term {}, entry {}   {there} machines there   {open} jobs open",
        short(&status.cluster_id),
        status.nodes.len(),
        status.term,
        status.applied,
    )
}

/// A list under its head; `cells` with the colour of each row.
fn list(
    frame: &mut Frame<'_>,
    area: Rect,
    (name, head): (&str, &[&str]),
    widths: &[Constraint],
    cells: Vec<(Vec<String>, Color)>,
    focused: bool,
    state: &mut TableState,
) {
    let mark = Style::new().add_modifier(if focused { Modifier::BOLD } else { Modifier::DIM });
    let title = format!(" {name} ({}) ", cells.len());
    let rows = cells.into_iter().map(|(cells, colour)| Row::new(cells).style(Style::new().fg(colour)));
    let mut table = Table::new(rows, widths.iter().copied())
        .header(Row::new(head.iter().copied()).style(Style::new().add_modifier(Modifier::DIM)))
        .block(Block::bordered().title(title).border_style(mark));
    if focused {
        table = table.row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    }
    frame.render_stateful_widget(table, area, state);
}

fn machine_cells(machine: &v1::Machine) -> Vec<String> {
    vec![
        short(&machine.id),
        machine.status.clone(),
        if machine.class.is_empty() { "unmeasured".to_owned() } else { machine.class.clone() },
        output::speed(speed(machine)),
        format!("{:.1} ut/d", machine.power_micro_ut as f64 / 1e6),
        format!("{} ms", machine.round_trip_us.div_ceil(1_000)),
    ]
}

fn machine_colour(machine: &v1::Machine) -> Color {
    match machine.status.as_str() {
        "rented" | "drilling" | "working" => Color::Green,
        "silent" | "suspended" | "revoked" => Color::Red,
        "offline" => Color::DarkGray,
        _ => Color::Reset,
    }
}

fn job_cells(job: &v1::Job) -> Vec<String> {
    let (done, of) = progress(job);
    let part = (done * 100).checked_div(of).map_or_else(String::new, |percent| format!("{percent} % of {of}"));
    vec![short(&job.id), job.name.clone(), job.state.clone(), part]
}

fn job_colour(job: &v1::Job) -> Color {
    match job.state.as_str() {
        "failed" | "rejected" | "expired" => Color::Red,
        "settled" | "completed" | "cancelled" => Color::DarkGray,
        "waiting" => Color::Yellow,
        _ => Color::Green,
    }
}

/// The speed that machines are compared by, operations a second; 0 while there is none.
pub(super) fn speed(machine: &v1::Machine) -> u64 {
    machine.speeds.iter().find(|speed| speed.kernel == "fgemm").map_or(0, |speed| speed.ops_per_s)
}

/// Tasks of an array or rounds of a training: how many are done, of how many.
pub(super) fn progress(job: &v1::Job) -> (u64, u64) {
    match (&job.array, &job.spec) {
        (Some(array), _) => (array.done, array.tasks),
        (None, Some(spec)) => (job.rounds_done.into(), spec.rounds.into()),
        (None, None) => (0, 0),
    }
}
