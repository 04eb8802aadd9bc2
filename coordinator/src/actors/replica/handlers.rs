//! The replica actor's handlers for each message type.

use super::ReplicaActor;
use crate::{
    actors::messages::{Export, Exported, OpenSession, Submit, TransferLeader, View, Wake},
    core::Event,
    replica::Input,
    submission::Submission,
};
use actix::{Context, Handler};
use matrixai_consensus::ProposeError;
use tonic::Status;

/// The maximum size of the entries in one page of a log export.
const EXPORT_BYTES: u64 = 1 << 20;

impl Handler<Wake> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, _: Wake, ctx: &mut Context<Self>) {
        self.schedule(ctx);
    }
}

impl Handler<Input> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, input: Input, ctx: &mut Context<Self>) {
        if let Input::Tick { .. } = input {
            self.sweep_sessions();
        } else if let Input::Core(Event::SessionClosed { session }) = &input {
            self.sessions.remove(session);
        }
        self.on(input, ctx);
    }
}

impl Handler<Submit> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, Submit(submissions): Submit, ctx: &mut Context<Self>) {
        for Submission { envelope, answer } in submissions {
            let caller = self.callers.add(answer);
            self.on(Input::Core(Event::Submitted { caller, envelope }), ctx);
        }
    }
}

impl Handler<View> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, View { mode, answer }: View, ctx: &mut Context<Self>) {
        let reader = self.readers.add(answer);
        self.on(Input::View { reader, mode }, ctx);
    }
}

impl Handler<TransferLeader> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, TransferLeader { to, answer }: TransferLeader, ctx: &mut Context<Self>) {
        let begun = self.replica.transfer_leader(to).map_err(|error| match error {
            ProposeError::Members(reason) => Status::failed_precondition(reason),
            error => Status::unavailable(error.to_string()),
        });
        // A failed send is ignored, because the caller may have stopped waiting for the reply.
        let _ = answer.send(begun);
        self.schedule(ctx);
    }
}

impl Handler<OpenSession> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, message: OpenSession, ctx: &mut Context<Self>) {
        let OpenSession { session, machine, holding, handle } = message;
        self.sessions.insert(session, handle);
        self.on(Input::Core(Event::SessionOpened { session, machine, holding }), ctx);
    }
}

impl Handler<Export> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, Export { from_index, to_index, answer }: Export, ctx: &mut Context<Self>) {
        let page = self.replica.entries(from_index, to_index, EXPORT_BYTES);
        let page = page
            .map(|entries| Exported { entries })
            .map_err(|error| Status::internal(error.to_string()));
        // The caller may have stopped waiting. A read error in the log also stops the replica.
        let _ = answer.send(page);
        self.schedule(ctx);
    }
}
