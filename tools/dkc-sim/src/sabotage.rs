//! Faults of the simulated runtime that can be switched on, to test the checks.

/// A guarantee of the runtime that the simulator breaks on purpose, to see that the checks notice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    /// None: the runtime keeps its guarantees.
    #[default]
    None,
    /// A log write is reported durable although its sync did nothing.
    WriteSyncLies,
    /// A prepared segment is reported synced although it is not.
    ZeroSyncLies,
    /// The directory is reported synced although it is not.
    DirectorySyncLies,
    /// A start goes on after recovery although the log that it accepted was not made durable again.
    HardenLies,
    /// A log write is reported complete before it has reached the file.
    WriteReportedEarly,
    /// A checkpoint file is reported synced although it is not.
    CheckpointSyncLies,
    /// The directory of the checkpoints is reported synced although it is not.
    CheckpointDirectorySyncLies,
    /// A client's frame reaches the gateway twice.
    RequestTwice,
    /// A store does not tell the other stores of its node about changes of the nodes.
    NodesNotShared,
    /// A store does not tell the other stores of its node which sessions have expired.
    ExpiryNotShared,
    /// Every message is lost that tells a replica of its removal.
    RemovalsLost,
}

impl Sabotage {
    /// Every guarantee that can be broken.
    pub const ALL: [Sabotage; 11] = [
        Sabotage::WriteSyncLies,
        Sabotage::ZeroSyncLies,
        Sabotage::DirectorySyncLies,
        Sabotage::HardenLies,
        Sabotage::WriteReportedEarly,
        Sabotage::CheckpointSyncLies,
        Sabotage::CheckpointDirectorySyncLies,
        Sabotage::RequestTwice,
        Sabotage::NodesNotShared,
        Sabotage::ExpiryNotShared,
        Sabotage::RemovalsLost,
    ];
}
