//! The worker's only actor, which owns the agent's mailbox and lifetime. Decisions are made in
//! `agent.rs` and carried out in `shell.rs`.

use crate::agent::{Agent, Event};
use crate::clock::Clock;
use crate::mailbox::Mailbox;
use crate::shell::Shell;
use actix::prelude::{
    Actor, ActorContext as _, Addr, AsyncContext as _, Context, Handler, Message, SendError,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The mailbox capacity in events. Senders wait when it is full (backpressure).
const MAILBOX_MAX: usize = 1_024;
/// The interval at which the worker's agent (its decision logic) checks deadlines and retries. An agent
/// without assignments and reports has neither, and gets no ticks, because they would be most of an idle
/// worker's CPU time.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct AgentActor {
    agent: Agent,
    shell: Shell,
    clock: Arc<Clock>,
    /// The keys of the assignments that the worker holds, which it announces in the next session's
    /// hello message.
    held_keys: watch::Sender<Vec<String>>,
    is_tick_scheduled: bool,
}

/// An actor message that carries an event to the agent.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Deliver(Event);

/// An actor message that stops the actor and all running tasks.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Stop;

/// A handle to the running actor that drives the worker's decision logic.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) mailbox: Mailbox,
    pub(crate) held_keys: watch::Receiver<Vec<String>>,
    address: Addr<AgentActor>,
}

impl Handle {
    /// Starts the actor in the current actix system. `shell` builds the shell from the mailbox that
    /// it reports to.
    pub(crate) fn start(
        agent: Agent,
        clock: Arc<Clock>,
        shell: impl FnOnce(Mailbox) -> Shell,
    ) -> Self {
        let (sender, held_keys) = watch::channel(agent.held_keys());
        let mut mailbox = None;
        let address = AgentActor::create(|context| {
            context.set_mailbox_capacity(MAILBOX_MAX);
            let address = context.address();
            let sender_mailbox = Mailbox::new(move |event| {
                let address = address.clone();
                Box::pin(async move {
                    match address.try_send(Deliver(event)) {
                        // Do not wait for the event to be handled, which would wake two threads
                        // needlessly.
                        Ok(()) => true,
                        Err(SendError::Full(event)) => address.send(event).await.is_ok(),
                        Err(SendError::Closed(_)) => false,
                    }
                })
            });
            mailbox = Some(sender_mailbox.clone());
            let shell = shell(sender_mailbox);
            AgentActor { agent, shell, clock, held_keys: sender, is_tick_scheduled: false }
        });
        Self { mailbox: mailbox.expect("`create` has called its closure"), held_keys, address }
    }

    /// Stops all running tasks and the actor.
    pub(crate) async fn stop(self) {
        // Ignore the error if the actor has already stopped.
        self.address.send(Stop).await.ok();
    }
}

impl Actor for AgentActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        self.schedule_tick(context);
    }
}

impl Handler<Deliver> for AgentActor {
    type Result = ();

    fn handle(&mut self, Deliver(event): Deliver, context: &mut Self::Context) {
        self.on(event);
        self.schedule_tick(context);
    }
}

impl Handler<Stop> for AgentActor {
    type Result = ();

    fn handle(&mut self, _: Stop, context: &mut Self::Context) {
        self.shell.runners.stop();
        context.stop();
    }
}

impl AgentActor {
    fn schedule_tick(&mut self, context: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_tick_scheduled, true) {
            return;
        }
        context.run_later(TICK, |actor, context| {
            actor.is_tick_scheduled = false;
            actor.on(Event::Tick);
            if !actor.held_keys.borrow().is_empty() {
                actor.schedule_tick(context);
            }
        });
    }

    fn on(&mut self, event: Event) {
        let is_tick = matches!(event, Event::Tick);
        for action in self.agent.on(event, self.clock.now_ms()) {
            self.shell.perform(action);
        }
        // The held keys are read only when a session opens, so while connected they are refreshed
        // only on ticks.
        if self.agent.is_connected() && !is_tick {
            return;
        }
        let held = self.agent.held_keys();
        self.held_keys.send_if_modified(|held_keys| {
            let changed = *held_keys != held;
            *held_keys = held;
            changed
        });
    }
}
