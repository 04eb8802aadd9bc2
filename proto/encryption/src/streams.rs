//! Protects the live connections of an encrypted job: its standard input, which passes through the coordinators,
//! and its QUIC streams, whose endpoints the coordinators introduce to each other.

use crate::{Tampered, cipher::Cipher};
use matrixai_proto::v1::{ReadStdinReply, StreamAnswer, StreamClaim, WriteStdinRequest};

const CHUNK: &str = "stdin";
const END: &str = "stdin-end";
const CALLER: &str = "stream-caller";
const ANSWER: &str = "stream-answer";

fn place(job: &[u8], offset: u64) -> Vec<u8> {
    [job, &offset.to_le_bytes()].concat()
}

fn caller(claim: &StreamClaim) -> Vec<u8> {
    [&place(&claim.job, claim.task)[..], &claim.endpoint].concat()
}

impl Cipher {
    /// Encrypts a chunk of standard input for its offset, and authenticates the end of the input.
    pub fn encrypt_stdin(&self, mut request: WriteStdinRequest) -> WriteStdinRequest {
        if !request.data.is_empty() {
            request.tag = self.encrypt_detached(
                CHUNK,
                &place(&request.job, request.offset),
                &mut request.data,
            );
        }
        if request.ended {
            request.end_tag = self.authenticate(END, &place(&request.job, request.available));
        }
        request
    }

    /// Decrypts the standard input that a machine has requested at `offset`.
    ///
    /// # Errors
    /// Fails if the chunk was changed or moved, or if the input does not really end after it.
    pub fn decrypt_stdin(
        &self,
        job: &[u8],
        offset: u64,
        mut reply: ReadStdinReply,
    ) -> Result<ReadStdinReply, Tampered> {
        if !reply.data.is_empty() {
            self.decrypt_detached(CHUNK, &place(job, offset), &mut reply.data, &reply.tag)?;
        }
        if reply.ended {
            self.verify(
                END,
                &place(job, offset.saturating_add(reply.data.len() as u64)),
                &reply.end_tag,
            )?;
        }
        Ok(reply)
    }

    /// Adds the proof that the caller's endpoint belongs to a holder of the key.
    pub fn prove_claim(&self, claim: StreamClaim) -> StreamClaim {
        StreamClaim { proof: self.authenticate(CALLER, &caller(&claim)), ..claim }
    }

    /// Returns whether a holder of the key has made this claim.
    pub fn accepts_claim(&self, claim: &StreamClaim) -> bool {
        self.verify(CALLER, &caller(claim), &claim.proof).is_ok()
    }

    /// Adds the proof that the answering endpoint belongs to a holder of the key.
    pub fn prove_answer(&self, claim: &StreamClaim, answer: StreamAnswer) -> StreamAnswer {
        StreamAnswer {
            proof: self.authenticate(ANSWER, &[&caller(claim)[..], &answer.endpoint].concat()),
            ..answer
        }
    }

    /// Returns whether a holder of the key has given this answer to this claim.
    pub fn accepts_answer(&self, claim: &StreamClaim, answer: &StreamAnswer) -> bool {
        self.verify(ANSWER, &[&caller(claim)[..], &answer.endpoint].concat(), &answer.proof).is_ok()
    }
}
