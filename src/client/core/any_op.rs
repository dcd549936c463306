//! What a client can run: an [`Op`], or a typed control request.

use super::operation::{OPERATION_BYTES, Pending, Request};
use super::{Answer, Client, NO_ROOM, Op, OpId, SubmitError};
use crate::{ClientError, unexpected_reply};
use dkc_types::ids::Micros;
use dkc_wire::calls::{AnyControl, Control, Payload};

/// Anything that a client can submit.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum AnyOp {
    /// See [`Op`].
    Op(Op),
    /// A call of any kind. [`Answer::into_reply`] decodes its answer.
    Control(AnyControl),
}

impl From<Op> for AnyOp {
    fn from(op: Op) -> AnyOp {
        AnyOp::Op(op)
    }
}

impl<C: Control> From<C> for AnyOp {
    fn from(call: C) -> AnyOp {
        AnyOp::Control(call.into())
    }
}

/// Something that a client can run: any [`Op`], whose result is an [`Answer`], and any [`Control`], whose result is
/// its reply.
pub trait Operation: Into<AnyOp> {
    /// The result.
    type Output;

    /// Extracts the result from its [`Answer`].
    ///
    /// # Errors
    /// The server's reply does not match the request.
    fn output(answer: Answer) -> Result<Self::Output, ClientError>;
}

impl Operation for Op {
    type Output = Answer;

    fn output(answer: Answer) -> Result<Answer, ClientError> {
        Ok(answer)
    }
}

impl<C: Control> Operation for C {
    type Output = C::Reply;

    fn output(answer: Answer) -> Result<C::Reply, ClientError> {
        answer.into_reply::<C>()
    }
}

/// Why an [`AnyOp`] was not accepted.
#[derive(Debug)]
#[non_exhaustive]
pub enum Rejected {
    /// Too much is in flight. The operation is handed back: resubmit it after another one has ended.
    Full(AnyOp),
    /// The operation is invalid, or its deadline has passed.
    Refused(ClientError),
}

impl Answer {
    /// The reply to a call of type `C`.
    ///
    /// # Errors
    /// The server's reply does not match the request.
    pub fn into_reply<C: Control>(self) -> Result<C::Reply, ClientError> {
        let Answer::Called(reply) = self else { return Err(unexpected_reply()) };
        C::Reply::decode(&reply).map_err(|_| unexpected_reply())
    }
}

impl Client {
    /// Like [`Client::submit`], but also accepts calls that are not an [`Op`].
    ///
    /// # Errors
    /// Too much is in flight, or the operation is invalid. It was not sent.
    pub fn submit_any(&mut self, now: Micros, op: AnyOp, deadline: Micros) -> Result<OpId, Rejected> {
        match op {
            AnyOp::Op(op) => self.submit(now, op, deadline).map_err(|error| match error {
                SubmitError::Full(op) => Rejected::Full(op.into()),
                SubmitError::Refused(error) => Rejected::Refused(error),
            }),
            AnyOp::Control(_) if deadline <= now => Err(Rejected::Refused(self.any_not_sent(&op, NO_ROOM))),
            AnyOp::Control(_) if self.is_full(OPERATION_BYTES) => Err(Rejected::Full(op)),
            AnyOp::Control(call) => {
                let request = Request::of_call(call, self.next_opening());
                Ok(self.enqueue(now, Pending::new(request, OPERATION_BYTES, now, deadline), None))
            }
        }
    }

    /// The error of a valid operation that will not be sent.
    pub(crate) fn any_not_sent(&self, op: &AnyOp, reason: &str) -> ClientError {
        match op {
            AnyOp::Op(op) => self.not_sent(op, None, reason.to_owned()),
            AnyOp::Control(_) => ClientError::Unreachable { reason: reason.to_owned() },
        }
    }
}
