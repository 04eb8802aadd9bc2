//! `matrixai top`: machines, jobs and events of a cluster as they are, every second. Without a terminal, or with `--once`, one page of it.

mod screen;

use super::{Desk, lists};
use crate::{
    client::{Client, ask},
    error::{CliError, Result},
    follow,
    output::{self, Format},
};
use matrixai_proto::v1;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use screen::View;
use serde_json::json;
use std::{
    collections::VecDeque,
    io::IsTerminal as _,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// Between two looks at the cluster.
const EVERY: Duration = Duration::from_secs(1);
/// Events that are kept to scroll through.
const EVENTS_MAX: usize = 500;
/// Jobs that are asked for.
const JOBS: u32 = 200;
/// Entries back from which events are shown at first.
const ENTRIES_BACK: u64 = 2_000;
/// Keys that wait to be looked at.
const KEYS_MAX: usize = 64;

/// What is shown.
#[derive(Debug, Default)]
struct Shown {
    status: v1::GetStatusReply,
    machines: Vec<v1::Machine>,
    jobs: Vec<v1::Job>,
    events: VecDeque<v1::Event>,
    /// Why the rest is not of now.
    trouble: Option<(String, Instant)>,
}

pub(crate) async fn run(desk: &Desk, once: bool) -> Result<()> {
    let client = desk.client().await?;
    let mut shown = Shown::default();
    shown.look(&client).await?;
    if desk.format == Format::Json {
        output::json(&shown.to_json());
        return Ok(());
    }
    if once || !std::io::stdout().is_terminal() {
        output::line(screen::page(&shown).trim_end());
        return Ok(());
    }
    let mut terminal = ratatui::try_init().map_err(|error| CliError::local("take over the terminal", error))?;
    let watched = watch(&client, &mut shown, &mut terminal).await;
    ratatui::restore();
    watched
}

async fn watch(client: &Client, shown: &mut Shown, terminal: &mut ratatui::DefaultTerminal) -> Result<()> {
    let (mut keys, mut events) = (keys(), events(client.clone(), shown.status.applied));
    let mut looks = tokio::time::interval(EVERY);
    let mut view = View::default();
    loop {
        let drawn = terminal.draw(|frame| screen::draw(frame, shown, &mut view));
        drawn.map_err(|error| CliError::local("draw on the terminal", error))?;
        tokio::select! {
            key = keys.recv() => match key {
                Some(key) if !ends(&key) => view.press(key.code),
                _ => return Ok(()),
            },
            Some(event) = events.recv() => shown.happened(event),
            // A cluster that is electing is no reason to end: what was there stays, with a word about its age.
            _ = looks.tick() => match shown.look(client).await {
                Ok(()) => shown.trouble = None,
                Err(error) => {
                    let since = shown.trouble.take().map_or_else(Instant::now, |(_, since)| since);
                    shown.trouble = Some((error.to_string(), since));
                }
            },
        }
    }
}

fn ends(key: &KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) || control && key.code == KeyCode::Char('c')
}

/// Keys as they are pressed. The thread ends with the process: nothing can wake it but a key.
fn keys() -> mpsc::Receiver<KeyEvent> {
    let (pressed, keys) = mpsc::channel(KEYS_MAX);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            let key = event.as_key_event().filter(|key| key.kind == KeyEventKind::Press);
            // A window of another size is drawn anew at the next look.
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

/// The newest events and all that follow, from whichever coordinator has them.
fn events(client: Client, applied: u64) -> mpsc::Receiver<v1::Event> {
    let (happened, events) = mpsc::channel(EVENTS_MAX);
    tokio::spawn(async move {
        let mut from_index = applied.saturating_sub(ENTRIES_BACK).max(1);
        loop {
            let request = v1::WatchEventsRequest { from_index };
            if let Ok(mut stream) = ask!(client, cluster_client::ClusterClient.watch_events, request) {
                while let Ok(Some(event)) = stream.message().await {
                    from_index = event.index + 1;
                    if happened.send(event).await.is_err() {
                        return;
                    }
                }
            }
            tokio::time::sleep(EVERY).await;
        }
    });
    events
}

impl Shown {
    async fn look(&mut self, client: &Client) -> Result<()> {
        self.status = client.status().await?;
        self.machines = lists::machines(client).await?;
        // Those that work first, then the fastest.
        let rank = |machine: &v1::Machine| match machine.status.as_str() {
            "rented" => 0,
            "working" | "drilling" => 1,
            "idle" => 2,
            _ => 3,
        };
        self.machines.sort_by_key(|machine| (rank(machine), std::cmp::Reverse(screen::speed(machine))));
        let request = v1::ListJobsRequest { limit: JOBS, ..Default::default() };
        self.jobs = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs;
        self.jobs.sort_by_key(|job| !follow::is_open(job));
        Ok(())
    }

    fn happened(&mut self, event: v1::Event) {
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
            json!({ "id": hex::encode(&job.id), "name": job.name, "state": job.state, "done": done, "of": of })
        });
        json!({
            "leader": self.status.leader, "term": self.status.term, "applied": self.status.applied,
            "machines": machines.collect::<Vec<_>>(), "jobs": jobs.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![set_memory_limit(clippy::unwrap_used)]
    use super::{screen::Focus, *};
    use ratatui::{Terminal, backend::TestBackend};

    fn shown() -> Shown {
        let speed = v1::Speed { kernel: "fgemm".into(), ops_per_s: 11_500_000_000, samples: 5, ..Default::default() };
        let machine = |at: u8, status: &str| v1::Machine {
            id: vec![at; 20],
            status: status.into(),
            class: "laptop".into(),
            speeds: vec![speed.clone()],
            ..Default::default()
        };
        let array = v1::Array { tasks: 200, done: 50, failed: 1, ..Default::default() };
        let job =
            v1::Job { id: vec![9; 20], name: "sweep\u{1b}[2J".into(), state: "running".into(), ..Default::default() };
        Shown {
            status: v1::GetStatusReply { leader: 2, term: 7, applied: 1_234, ..Default::default() },
            machines: (1..=40).map(|at| machine(at, if at == 1 { "rented" } else { "idle" })).collect(),
            jobs: vec![v1::Job { array: Some(array), ..job }],
            events: [v1::Event {
                index: 5,
                kind: "job.submitted".into(),
                text: "A job came.".into(),
                ..Default::default()
            }]
            .into(),
            trouble: None,
        }
    }

    fn drawn(shown: &Shown, view: &mut View, size: (u16, u16)) -> String {
        let mut terminal = Terminal::new(TestBackend::new(size.0, size.1)).unwrap();
        terminal.draw(|frame| screen::draw(frame, shown, view)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn everything_has_its_place_and_nothing_writes_on_the_terminal() {
        let text = drawn(&shown(), &mut View::default(), (100, 30));
        for part in ["leader 2", "rented", "11.50 Gop/s", "sweep", "25 %", "A job came."] {
            assert!(text.contains(part), "{part:?} is missing in\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "a name must not steer the terminal");
    }

    #[test]
    fn the_list_in_focus_scrolls_to_its_end_and_back() {
        let (shown, mut view) = (shown(), View::default());
        let last = output::short(&[40; 20]);
        assert!(!drawn(&shown, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::End);
        assert!(drawn(&shown, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::Home);
        assert!(!drawn(&shown, &mut view, (100, 20)).contains(&last));
        view.press(KeyCode::Tab);
        assert_eq!(view.focus(), Focus::Jobs);
    }

    #[test]
    fn a_tiny_window_is_no_reason_to_fail() {
        for size in [(1, 1), (20, 4), (300, 100)] {
            drawn(&shown(), &mut View::default(), size);
        }
    }

    #[test]
    fn one_page_names_machines_and_jobs() {
        let page = screen::page(&shown());
        assert!(page.contains("sweep") && page.contains("laptop"), "{page}");
    }
}
