//! `matrixai top`: a view of a cluster's machines, jobs and events that refreshes every second.
//! Without a terminal, or with `--once`, it prints one page.

mod screen;

use super::CliContext;
use crate::output::{self, Format};
use matrixai_client::{
    Client, Error, JobState, Result, ask,
    jobs::{self, JobSearch},
};
use matrixai_proto::v1;
use matrixai_views::Workspace;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use screen::ViewState;
use serde_json::json;
use std::{
    collections::VecDeque,
    io::IsTerminal as _,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The interval between two refreshes of the screen.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of cluster events that the screen keeps for scrolling.
const EVENTS_MAX: usize = 500;
/// The screen lists this many of the newest jobs, and as many of the newest open ones.
const JOBS_LISTED: u32 = 200;
/// The event list initially starts this many log entries before the newest one.
const ENTRIES_BACK: u64 = 2_000;
/// The maximum number of queued key presses.
const KEYS_MAX: usize = 64;

/// The cluster data on display.
#[derive(Debug, Default)]
struct ClusterView {
    status: v1::GetStatusReply,
    machines: Vec<v1::Machine>,
    jobs: Vec<v1::Job>,
    events: VecDeque<v1::Event>,
    /// The latest refresh error and when refreshes began to fail, if the data is stale.
    error: Option<(String, Instant)>,
}

pub(crate) async fn run(context: &CliContext, once: bool) -> Result<()> {
    let client = context.client().await?;
    let mut cluster = ClusterView::default();
    cluster.refresh(&client).await?;
    if context.format == Format::Json {
        output::json(&cluster.to_json());
        return Ok(());
    }
    if once || !std::io::stdout().is_terminal() {
        output::line(screen::page(&cluster).trim_end());
        return Ok(());
    }
    let mut terminal =
        ratatui::try_init().map_err(|error| Error::local("take over the terminal", error))?;
    let watched = watch(&client, &mut cluster, &mut terminal).await;
    ratatui::restore();
    watched
}

async fn watch(
    client: &Client,
    cluster: &mut ClusterView,
    terminal: &mut ratatui::DefaultTerminal,
) -> Result<()> {
    let (mut keys, mut events) = (keys(), events(client.clone(), cluster.status.applied));
    let mut ticks = tokio::time::interval(REFRESH_INTERVAL);
    let mut view = ViewState::default();
    loop {
        let drawn = terminal.draw(|frame| screen::draw(frame, cluster, &mut view));
        drawn.map_err(|error| Error::local("draw on the terminal", error))?;
        tokio::select! {
            key = keys.recv() => match key {
                Some(key) if !is_quit(&key) => view.press(key.code),
                _ => return Ok(()),
            },
            Some(event) = events.recv() => cluster.push_event(event),
            // A failed refresh, as during an election, is not fatal: the old data stays on screen
            // with its age.
            _ = ticks.tick() => match cluster.refresh(client).await {
                Ok(()) => cluster.error = None,
                Err(error) => {
                    let since = cluster.error.take().map_or_else(Instant::now, |(_, since)| since);
                    cluster.error = Some((error.message_with_hint(), since));
                }
            },
        }
    }
}

fn is_quit(key: &KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
        || control && key.code == KeyCode::Char('c')
}

/// Streams key presses from a thread. The thread ends with the process, because only a key can wake
/// it.
fn keys() -> mpsc::Receiver<KeyEvent> {
    let (pressed, keys) = mpsc::channel(KEYS_MAX);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            let key = event.as_key_event().filter(|key| key.kind == KeyEventKind::Press);
            // A resize is sent as a null key, to trigger a redraw.
            let resized = matches!(event, Event::Resize(..)).then(|| KeyEvent::from(KeyCode::Null));
            if let Some(key) = key.or(resized)
                && pressed.blocking_send(key).is_err()
            {
                return;
            }
        }
    });
    keys
}

/// Streams recent and new events from whichever coordinator answers.
fn events(client: Client, applied: u64) -> mpsc::Receiver<v1::Event> {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    tokio::spawn(async move {
        let mut from_index = applied.saturating_sub(ENTRIES_BACK).max(1);
        loop {
            let request = v1::WatchEventsRequest { from_index };
            if let Ok(mut stream) =
                ask!(client, cluster_client::ClusterClient.watch_events, request)
            {
                while let Ok(Some(event)) = stream.message().await {
                    from_index = event.index + 1;
                    if sender.send(event).await.is_err() {
                        return;
                    }
                }
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    });
    events
}

impl ClusterView {
    async fn refresh(&mut self, client: &Client) -> Result<()> {
        self.status = client.status().await?;
        self.machines = client.list_machines().await?;
        // Sort busy machines first, then by speed.
        let rank = |machine: &v1::Machine| match machine.status.as_str() {
            "rented" => 0,
            "working" | "drilling" => 1,
            "idle" => 2,
            _ => 3,
        };
        self.machines
            .sort_by_key(|machine| (rank(machine), std::cmp::Reverse(screen::speed(machine))));
        let search = JobSearch { limit: Some(JOBS_LISTED), ..JobSearch::default() };
        let mut newest = client.search_jobs(&search).await?;
        if newest.next.is_some() {
            let open = client.search_jobs(&JobSearch { only_open: true, ..search }).await?;
            newest.jobs = jobs::merge(newest.jobs, open.jobs);
        }
        self.jobs = newest.jobs;
        self.jobs.sort_by_key(|job| !JobState::of(job).is_open());
        Ok(())
    }

    fn push_event(&mut self, event: v1::Event) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    fn to_json(&self) -> serde_json::Value {
        let machines = self.machines.iter().map(|machine| {
            json!({
                "id": hex::encode(&machine.id), "status": machine.status, "class": machine.class,
                "fgemm_ops_per_s": screen::speed(machine), "power_micro_ut": machine.power_micro_ut,
            })
        });
        let jobs = self.jobs.iter().map(|job| {
            let (done, of) = screen::progress(job);
            let mut value = json!({ "id": hex::encode(&job.id), "name": job.name, "state": job.state, "done": done, "of": of });
            if let Some(workspace) = Workspace::of(job) {
                value["workspace"] = workspace.json();
            }
            value
        });
        json!({
            "leader": self.status.leader, "term": self.status.term, "applied": self.status.applied,
            "machines": machines.collect::<Vec<_>>(), "jobs": jobs.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{screen::Focus, *};
    use ratatui::{Terminal, backend::TestBackend};

    fn cluster() -> ClusterView {
        let speed = v1::Speed {
            kernel: "fgemm".into(),
            ops_per_s: 11_500_000_000,
            samples: 5,
            ..Default::default()
        };
        let machine = |at: u8, status: &str| v1::Machine {
            id: vec![at; 20],
            status: status.into(),
            class: "laptop".into(),
            speeds: vec![speed.clone()],
            ..Default::default()
        };
        let array = v1::Array { tasks: 200, done: 50, failed: 1, ..Default::default() };
        let job = v1::Job {
            id: vec![9; 20],
            name: "sweep\u{1b}[2J".into(),
            state: "running".into(),
            ..Default::default()
        };
        ClusterView {
            status: v1::GetStatusReply { leader: 2, term: 7, applied: 1_234, ..Default::default() },
            machines: (1..=40)
                .map(|at| machine(at, if at == 1 { "rented" } else { "idle" }))
                .collect(),
            jobs: vec![v1::Job { array: Some(array), ..job }],
            events: [v1::Event {
                index: 5,
                kind: "job.submitted".into(),
                text: "A job came.".into(),
                ..Default::default()
            }]
            .into(),
            error: None,
        }
    }

    fn drawn(cluster: &ClusterView, view: &mut ViewState, size: (u16, u16)) -> String {
        let mut terminal = Terminal::new(TestBackend::new(size.0, size.1)).unwrap();
        terminal.draw(|frame| screen::draw(frame, cluster, view)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn all_sections_are_drawn_and_control_characters_are_removed() {
        let text = drawn(&cluster(), &mut ViewState::default(), (100, 30));
        for part in ["leader 2", "rented", "11.50 Gop/s", "sweep", "25 %", "A job came."] {
            assert!(text.contains(part), "{part:?} is missing in\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "a name must not steer the terminal");
    }

    #[test]
    fn the_list_in_focus_scrolls_to_its_end_and_back() {
        let (cluster, mut view) = (cluster(), ViewState::default());
        let last = matrixai_client::format::short_id(&[40; 20]);
        assert!(!drawn(&cluster, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::End);
        assert!(drawn(&cluster, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::Home);
        assert!(!drawn(&cluster, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::Tab);
        assert_eq!(view.focus(), Focus::Jobs);
    }

    #[test]
    fn drawing_works_at_any_window_size() {
        for size in [(1, 1), (20, 4), (300, 100)] {
            drawn(&cluster(), &mut ViewState::default(), size);
        }
    }

    #[test]
    fn one_page_names_machines_and_jobs() {
        let page = screen::page(&cluster());
        assert!(page.contains("sweep") && page.contains("laptop"), "{page}");
    }
}
