//! What the meta shard does for backups: it lists its catalog, takes session names, and warns of unfinished restores.

use crate::store::Store;
use crate::store::calls::{CallError, Handled};
use crate::store::meta::MetaShard;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::limits::{SESSION_NAMES_MAX, SESSIONS_LISTED_MAX};
use dkc_types::warning::{Warning, WarningKind};
use dkc_wire::calls::backups::{CatalogReply, ReadFullCatalog, RestoreNames};

pub(crate) fn read_catalog(store: &mut Store, position: usize, call: &ReadFullCatalog) -> Handled<ReadFullCatalog> {
    let replica = &store.replicas[position];
    let MetaShard { registry, cluster, .. } = replica.machine.meta().ok_or(ErrorCode::WrongShard)?;
    if call.level < registry.level() {
        let text = format!(
            "the cluster has format level {}, which this version of dkc does not know, so its backups and \
             restores could lose data; upgrade dkc",
            registry.level()
        );
        return Err(CallError::Refused(ErrorCode::Refused, text));
    }

    let mut rest = registry.saved_names(&call.after);
    let names = rest.by_ref().take(SESSIONS_LISTED_MAX).collect();
    let is_last = rest.next().is_none();
    Ok(CatalogReply {
        cluster: store.config.cluster,
        routing_seed: store.config.founding_map.routing_seed,
        applied: replica.group.applied_entry_id(),
        time: store.clock.at(store.now, &store.cluster).entry_time(),
        settings: *cluster.settings(),
        last_namespace: cluster.namespaces().last(),
        namespaces: if is_last { cluster.namespaces().staying().cloned().collect() } else { Vec::new() },
        last_session: registry.last_session(),
        names,
        is_last,
    })
}

pub(crate) fn restore_names(meta: &mut MetaShard, call: &RestoreNames) -> Handled<RestoreNames> {
    let registry = &mut meta.registry;
    let new = call.names.iter().filter(|saved| !registry.knows(&saved.name)).count();
    if new == 0 {
        return Ok(());
    }
    if !registry.is_open(call.session) && !mutant!("late-attempts-restore-names") {
        return Err(ErrorCode::SessionExpired.into());
    }
    if registry.names() + new > SESSION_NAMES_MAX {
        let text = format!("a cluster has at most {SESSION_NAMES_MAX} session names; use `dkc session forget`");
        return Err(CallError::Refused(ErrorCode::Refused, text));
    }
    call.names.iter().for_each(|saved| registry.restore_name(saved));
    Ok(())
}

impl MetaShard {
    /// The warning that counts are missing.
    pub(crate) fn restore_warning(&self) -> Option<Warning> {
        self.registry.has_unfinished_restore().then(|| Warning {
            kind: WarningKind::RestoreUnfinished,
            text: "a restore is unfinished, so counts may be missing: `dkc restore --list` shows how to resume or \
                   abandon it"
                .to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::registry::{Registered, SessionRegistry};
    use dkc_counters::archive::CheckpointHeader;
    use dkc_types::ids::{FormatLevel, NameVersion, OpeningId, Sequence, SessionEpoch, SessionId};
    use dkc_types::session::{ClosedSession, InputProgress, SavedName};

    #[test]
    fn names_are_restored_once_survive_a_checkpoint_and_stay_forgotten() {
        let mut meta = MetaShard::default();
        meta.registry.raise_level(FormatLevel::NEWEST);
        meta.registry.open_named(b"dkc-restore-0123456789abcdef", OpeningId(1), true);
        let input = Some(InputProgress { digest: 7, is_complete: true });
        let closed = Some(ClosedSession { progress: Sequence(4), input });
        let saved = |name: &[u8], closed| SavedName { name: name.to_vec(), session: SessionId(90), closed };
        let call = RestoreNames { session: SessionId(1), names: vec![saved(b"done", closed), saved(b"open", None)] };
        assert_eq!([restore_names(&mut meta, &call), restore_names(&mut meta, &call)], [Ok(()), Ok(())]);

        let (registry, mut header) = (&mut meta.registry, CheckpointHeader::default());
        assert_eq!(registry.last_session(), SessionId(3));
        registry.put_into(&mut header);
        let loaded = SessionRegistry::of_pieces(
            &header,
            &registry.pieces().collect::<Vec<_>>(),
            &registry.ended_pieces().collect::<Vec<_>>(),
            &registry.inputs_pieces().collect::<Vec<_>>(),
        );
        assert_eq!(loaded.as_ref(), Ok(&*registry));
        assert_eq!(
            registry.open_named(b"done", OpeningId(2), true),
            Registered::Complete { progress: Sequence(4), digest: 7 }
        );
        assert_eq!(registry.open_named(b"open", OpeningId(3), true), Registered::Expired);

        assert!(registry.has_unfinished_restore());
        registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(1), input);
        registry.open_named(b"dkc-restore-x", OpeningId(4), true);
        assert!(!registry.has_unfinished_restore());
        let Registered::NameVersion(version) = registry.forget(b"open", NameVersion(0)) else { panic!("it exists") };
        registry.forget(b"open", version);
        assert!(restore_names(&mut meta, &call).is_err() && !meta.registry.knows(b"open"));
    }

    #[test]
    fn names_that_are_restored_wrongly_are_noticed() {
        for mutant in ["names-in-doubt-restored-as-closed", "late-attempts-restore-names"] {
            dkc_testkit::mutant::assert_caught(mutant, names_are_restored_once_survive_a_checkpoint_and_stay_forgotten);
        }
    }
}
