//! The terminal layout of `top`: a title line above three lists, one of which has the focus.

use super::ClusterView;
use crate::output;
use matrixai_client::{
    JobState,
    format::{self, short_id},
};
use matrixai_proto::v1;
use matrixai_views::Workspace;
use ratatui::{
    Frame,
    crossterm::event::KeyCode,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style},
    widgets::{Block, Paragraph, Row, Table, TableState},
};

/// The number of rows that Page Up and Page Down scroll.
const PAGE: u16 = 10;

/// The list on the screen that the navigation keys apply to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Focus {
    #[default]
    Machines,
    Jobs,
    Events,
}

/// The user's focus and scroll positions.
#[derive(Debug, Default)]
pub(super) struct ViewState {
    focus: Focus,
    machines: TableState,
    jobs: TableState,
    /// The selection in the event list, counted from the newest event.
    events: TableState,
}

impl ViewState {
    #[cfg(test)]
    pub(super) fn focus(&self) -> Focus {
        self.focus
    }

    /// Handles a navigation key.
    pub(super) fn press(&mut self, key: KeyCode) {
        let state = match self.focus {
            Focus::Machines => &mut self.machines,
            Focus::Jobs => &mut self.jobs,
            Focus::Events => &mut self.events,
        };
        match key {
            KeyCode::Down | KeyCode::Char('j') => state.select_next(),
            KeyCode::Up | KeyCode::Char('k') => state.select_previous(),
            KeyCode::PageDown => state.scroll_down_by(PAGE),
            KeyCode::PageUp => state.scroll_up_by(PAGE),
            KeyCode::Home => state.select_first(),
            KeyCode::End => state.select_last(),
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

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, cluster: &ClusterView, view: &mut ViewState) {
    let rows = [
        Constraint::Length(1),
        Constraint::Fill(3),
        Constraint::Fill(2),
        Constraint::Fill(2),
        Constraint::Length(1),
    ];
    let [head, machines, jobs, events, foot] = Layout::vertical(rows).areas(frame.area());
    frame.render_widget(
        Paragraph::new(title(cluster)).style(Style::new().add_modifier(Modifier::BOLD)),
        head,
    );
    let widths = [11, 10, 12, 14, 12, 8].map(Constraint::Length);
    let cells =
        cluster.machines.iter().map(|machine| (machine_cells(machine), machine_colour(machine)));
    draw_list(
        frame,
        machines,
        ("Machines", &MACHINE_HEAD),
        &widths,
        cells.collect(),
        view.focus == Focus::Machines,
        &mut view.machines,
    );
    let widths =
        [Constraint::Length(11), Constraint::Fill(1), Constraint::Length(12), Constraint::Fill(3)];
    let cells = cluster.jobs.iter().map(|job| (job_cells(job), job_colour(job)));
    draw_list(
        frame,
        jobs,
        ("Jobs", &JOB_HEAD),
        &widths,
        cells.collect(),
        view.focus == Focus::Jobs,
        &mut view.jobs,
    );
    let widths = [Constraint::Length(9), Constraint::Length(20), Constraint::Fill(1)];
    let cells = cluster.events.iter().rev().map(|event| {
        (vec![event.index.to_string(), event.kind.clone(), event.text.clone()], Color::Reset)
    });
    draw_list(
        frame,
        events,
        ("Events", &EVENT_HEAD),
        &widths,
        cells.collect(),
        view.focus == Focus::Events,
        &mut view.events,
    );
    let help = match &cluster.error {
        Some((reason, since)) => {
            format!("last updated {} s ago: {reason}", since.elapsed().as_secs())
        }
        None => "tab: next list   ↑ ↓ PgUp PgDn Home End: move   q: quit".to_owned(),
    };
    frame.render_widget(Paragraph::new(help).style(Style::new().add_modifier(Modifier::DIM)), foot);
}

/// Renders the machines and jobs as plain text, for pipes and logs.
pub(super) fn page(cluster: &ClusterView) -> String {
    let machines: Vec<Vec<String>> = cluster.machines.iter().map(machine_cells).collect();
    let jobs: Vec<Vec<String>> = cluster.jobs.iter().map(job_cells).collect();
    let (machines, jobs) =
        (output::table(&MACHINE_HEAD, &machines), output::table(&JOB_HEAD, &jobs));
    let plain =
        |text: String| output::sanitise(&text.replace(|c: char| c.is_control() && c != '\n', ""));
    plain(format!("{}\n\n{machines}\n{jobs}", title(cluster)))
}

const MACHINE_HEAD: [&str; 6] = ["machine", "status", "class", "speed", "power", "round trip"];
const JOB_HEAD: [&str; 4] = ["job", "name", "state", "done"];
const EVENT_HEAD: [&str; 3] = ["entry", "event", "what happened"];

fn title(cluster: &ClusterView) -> String {
    let status = &cluster.status;
    let heard = status.nodes.iter().filter(|node| node.heard_ms < 3_000).count();
    let open = cluster.jobs.iter().filter(|job| JobState::of(job).is_open()).count();
    let online = cluster.machines.iter().filter(|machine| machine.status != "offline").count();
    let leader = if status.leader == 0 {
        "no leader".to_owned()
    } else {
        format!("leader {}", status.leader)
    };
    format!(
        "cluster {}   {heard} of {} coordinators, {leader}, term {}, entry {}   {online} machines \
         online   {open} jobs open",
        short_id(&status.cluster_id),
        status.nodes.len(),
        status.term,
        status.applied,
    )
}

/// Draws one list under its header. `cells` pairs each row with its colour.
fn draw_list(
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
    let rows =
        cells.into_iter().map(|(cells, colour)| Row::new(cells).style(Style::new().fg(colour)));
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
        short_id(&machine.id),
        machine.status.clone(),
        if machine.class.is_empty() { "unmeasured".to_owned() } else { machine.class.clone() },
        format::speed(speed(machine)),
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
    if let Some(workspace) = Workspace::of(job) {
        let (state, summary) = (workspace.state().to_owned(), workspace.summary(format::bytes));
        return vec![short_id(&job.id), job.name.clone(), state, summary];
    }
    let (done, of) = progress(job);
    let part = (done * 100)
        .checked_div(of)
        .map_or_else(String::new, |percent| format!("{percent} % of {of}"));
    vec![short_id(&job.id), job.name.clone(), job.state.clone(), part]
}

fn job_colour(job: &v1::Job) -> Color {
    match JobState::of(job) {
        JobState::Failed | JobState::Rejected | JobState::Expired => Color::Red,
        JobState::Settled | JobState::Completed | JobState::Cancelled => Color::DarkGray,
        JobState::Waiting => Color::Yellow,
        _ => Color::Green,
    }
}

/// Returns the speed by which machines are compared, in operations per second; 0 if it has not been
/// measured.
pub(super) fn speed(machine: &v1::Machine) -> u64 {
    machine.speeds.iter().find(|speed| speed.kernel == "fgemm").map_or(0, |speed| speed.ops_per_s)
}

/// Returns the completed and total numbers of an array job's tasks or a training job's rounds.
pub(super) fn progress(job: &v1::Job) -> (u64, u64) {
    match (&job.array, &job.spec) {
        (Some(array), _) => (array.done, array.tasks),
        (None, Some(spec)) => (job.rounds_done.into(), spec.rounds.into()),
        (None, None) => (0, 0),
    }
}
