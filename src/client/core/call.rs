//! What the `call` method of the clients takes: an [`Op`], or a typed control request.

use super::{Answer, Op};
use crate::client::ClientError;
use crate::wire::calls::Call;

/// Something that a client can run: any [`Op`], whose result is an [`Answer`], and any [`Call`], whose result is its
/// reply.
pub trait Operation {
    /// The result.
    type Output;

    /// The operation to submit.
    fn into_op(self) -> Op;

    /// Extracts the result from that operation's [`Answer`].
    ///
    /// # Errors
    /// The server's reply does not match the request.
    fn output(answer: Answer) -> Result<Self::Output, ClientError>;
}

impl Operation for Op {
    type Output = Answer;

    fn into_op(self) -> Op {
        self
    }

    fn output(answer: Answer) -> Result<Answer, ClientError> {
        Ok(answer)
    }
}

impl<C: Call> Operation for C {
    type Output = C::Reply;

    fn into_op(self) -> Op {
        Op::Call(self.into())
    }

    fn output(answer: Answer) -> Result<C::Reply, ClientError> {
        answer.decode()
    }
}
