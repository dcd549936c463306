//! Code that was written against the Rust API of version 0.1.0. If it stops compiling, fix the library.

use dkc::client::core::{Op, Operation, SubmitError};
use dkc::wire::calls::{AnyCall, Call, Payload, PlanCluster};

fn number(call: &AnyCall) -> u16 {
    match call {
        AnyCall::PlanCluster(_) => 1,
        AnyCall::ListUsers(_) => 2,
        AnyCall::CreateUser(_) => 3,
        AnyCall::DropUser(_) => 4,
        AnyCall::RestoreUsers(_) => 5,
        AnyCall::ConfirmUsers(_) => 6,
        AnyCall::ReadRange(_) => 10,
        AnyCall::ReadCatalog(_) => 11,
        AnyCall::RestoreNames(_) => 12,
        AnyCall::ResetWindows(_) => 13,
        AnyCall::Admit(_) => 20,
        AnyCall::LocateShards(_) => 31,
    }
}

fn returned_call(error: SubmitError) -> Option<AnyCall> {
    let op = match error {
        SubmitError::Full(op) => op,
        SubmitError::Refused(_) => return None,
    };
    match op {
        Op::Call(call) => Some(call),
        Op::Increment { batch: _, want_values: _, delivery: _ }
        | Op::Get { keys: _, reading: _ }
        | Op::TopK { k: _, reading: _ }
        | Op::TopRecent { k: _, last_seconds: _, reading: _ }
        | Op::Scan(_)
        | Op::ScanPrefix { scan: _, prefix: _ }
        | Op::Status
        | Op::Resolve { id: _, keys: _ }
        | Op::Open { name: _ }
        | Op::Close
        | Op::OpenTracked { name: _ }
        | Op::CloseTracked { input: _ }
        | Op::ListSessions { after: _, limit: _ }
        | Op::ForgetSession { name: _ }
        | Op::Namespaces(_)
        | Op::Cluster(_)
        | Op::Connect => None,
    }
}

fn convert<C: Call + Clone>(call: C) -> (AnyCall, Op) {
    (call.clone().into(), call.into_op())
}

#[test]
fn calls_and_operations_keep_their_variants_and_methods() {
    let (call, op) = convert(PlanCluster::default());
    assert_eq!(returned_call(SubmitError::Full(op)).as_ref(), Some(&call));
    assert!(AnyCall::KINDS.contains(&(number(&call), call.name())));
    assert!(call.spec().is_read);
    assert!(call.merge(&[], &[]).is_err());
    assert_eq!(AnyCall::decode(&call.encode()).unwrap(), call);
}
