//! Writes the audit log: the lines of the server's log with the target `audit`.

use crate::gateway::audit::{AuditEvent, AuditKind};

/// Logs an event.
pub fn log(event: &AuditEvent) {
    let AuditEvent { kind, user, address, detail, suppressed, .. } = event;
    let user = user.as_deref().unwrap_or("-");
    let address = address.as_str();
    let detail = detail.as_str();
    match kind {
        AuditKind::Login => tracing::info!(target: "audit", user, address, detail, suppressed, "login"),
        AuditKind::FailedLogin => tracing::warn!(target: "audit", address, detail, suppressed, "login failed"),
        AuditKind::Refusal => tracing::warn!(target: "audit", user, address, detail, suppressed, "request refused"),
        AuditKind::LeakedToken => {
            tracing::warn!(
                target: "audit",
                user,
                address,
                detail,
                suppressed,
                "a client has sent its token in plain text"
            );
        }
        AuditKind::Change => tracing::info!(target: "audit", user, address, detail, "change"),
        AuditKind::RestoredIds => tracing::info!(target: "audit", user, address, detail, suppressed, "change"),
    }
}
