//! The last phase of a metered world. It is backed up while writes and splits come between the reads, and the file is
//! restored into a cluster with other hashes. There, each group must have consistent counts and ids, and keep
//! them when all its calls are delivered again.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::MeteredWorld;
use super::model::{Table, TableName};
use super::replicas::{Facts, compare, facts_of_replica, facts_of_table};
use super::requests::{Action, Call, REQUEST_ID, User, Write};
use super::site::Site;
use dkc_engine::backup::{Header, IdQueue, IdWalk, IdsLeftOut, Item, Reader, Walk, Writer};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index};
use dkc_types::metering::Metering;
use dkc_types::namespace::Namespace;
use dkc_wire::calls::event_ids::{RestoreEventIds, RestoreKeylessIds};
use dkc_wire::client::Reply;

/// Within this time, the ids with a short TTL would be swept.
const SWEEP_MICROS: u64 = 4_000_000;

fn text(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

impl MeteredWorld {
    pub(super) fn back_up_and_restore(&mut self) -> Result<(), String> {
        // A clear that is still under way would outdate the tables that were saved before it.
        self.site.host.advance(1_000_000);
        self.observe()?;
        // By now, every node knows of a new format level.
        if self.clients.has_finalized {
            self.logs.levels = FormatLevel::NEWEST..=FormatLevel::NEWEST;
        }
        let began = Vec::from_iter(self.workload.groups().map(|group| self.logs.last_change_of(group)));
        let file = self.back_up()?;
        self.heal()?;

        self.note(|| "the backup is restored".to_owned());
        // A single server's clock may have been ahead, and the periods of that time must have begun.
        let mut target = Site::found(&mut self.prng, 1, self.logs.latest, FormatLevel::NEWEST);
        target.watch(0);
        target.create_namespace(self.prng.below(4), 0, self.site.is_prepaid)?;
        restore(&mut target, &file)?;
        if self.prng.chance(1, 2) {
            target.host.split_all();
        }
        target.host.advance(SWEEP_MICROS);

        let restored = facts_of(&target);
        let saved = self.saved_tables(&began, &restored)?;
        let expected = saved.iter().flat_map(|(name, table)| facts_of_table(*name, table)).collect();
        compare(&restored, &expected).map_err(|what| format!("the restored cluster {what}"))?;
        for write in self.redeliveries(&saved) {
            self.report.metered_ids_restored += write.keys().count() as u64;
            redeliver(&mut target, &write)?;
        }
        compare(&facts_of(&target), &expected).map_err(|what| format!("after the redeliveries, the cluster {what}"))
    }

    fn back_up(&mut self) -> Result<Vec<u8>, String> {
        let (mut file, mut walk, routing_seed) = (Vec::new(), Walk::everything(), self.site.routing_seed());
        let mut writer = Writer::new(&mut file, &Header { routing_seed, ..Header::default() }).map_err(text)?;
        while let Some(request) = walk.request() {
            self.between_reads()?;
            let reply = self.site.call(request.clone())?;
            let ids = IdWalk::after(routing_seed, request, &reply);
            let step = walk.advance(reply).map_err(text)?;
            step.range.iter().try_for_each(|range| writer.begin_range(range)).map_err(text)?;

            let Some(mut ids) = ids else {
                step.block
                    .rows()
                    .try_for_each(|(key, state)| writer.add(step.block.table, key, state))
                    .map_err(text)?;
                continue;
            };
            while let Some(request) = ids.request() {
                self.between_reads()?;
                let rows = ids.advance(&self.site.call(request)?, &mut IdsLeftOut::default()).map_err(text)?;
                writer.add_rows(&step.block, &rows).map_err(text)?;
            }
        }
        writer.finish(None).map_err(text)?;
        Ok(file)
    }

    fn between_reads(&mut self) -> Result<(), String> {
        (0..self.prng.below(3)).for_each(|_| self.write());
        if self.prng.chance(1, 30) {
            self.ask_for_split();
        }
        self.site.host.settle();
        self.observe()
    }

    /// For each table and group: the keys and ids that it had at one moment after `began`, and that were `restored`.
    fn saved_tables(&self, began: &[Index], restored: &Facts) -> Result<Vec<(TableName, Table)>, String> {
        let mut saved = Vec::new();
        for (group, began) in self.workload.groups().zip(began) {
            let states = || self.logs.history_of(group).iter().filter(|(index, _)| index >= began);
            for &name in states().next_back().iter().flat_map(|(_, state)| state.tables.keys()) {
                let mut versions = Vec::from_iter(states().map(|(_, state)| state.table(name)));
                versions.dedup_by(|one, other| Rc::ptr_eq(one, other));
                let tables = Vec::from_iter(versions.iter().map(|table| without_holds(table, group)));
                let facts = Vec::from_iter(tables.iter().map(|table| facts_of_table(name, table)));

                let found: Facts = facts.iter().flatten().filter(|fact| restored.contains(fact)).cloned().collect();
                let Some(position) = facts.iter().position(|facts| *facts == found) else {
                    return Err(format!("group {group} of {name:?} is restored with {found:?}, which it never had"));
                };
                saved.push((name, tables[position].clone()));
            }
        }
        Ok(saved)
    }

    /// Each saved id on its own key, without a limit that could refuse it. Then the saved top-ups and corrections, as
    /// they were sent.
    fn redeliveries(&self, saved: &[(TableName, Table)]) -> Vec<Write> {
        let mut calls = BTreeMap::<TableName, Vec<Call>>::new();
        for (name, table) in saved.iter().filter(|(_, table)| !table.ids.is_empty()) {
            let all = table.ids.iter().map(|(&(key, id), known)| Call { keys: vec![key], id, amount: known.amount });
            calls.entry(*name).or_default().extend(all);
        }
        let is_saved = |write: &&Write| {
            let calls = write.period.and_then(|period| calls.get(&(write.role, period)));
            calls.is_some_and(|calls| calls.iter().any(|call| call.id == write.calls[0].id))
        };
        let payments = Vec::from_iter(self.workload.payments.iter().filter(is_saved).cloned());

        let settle = |((role, period), calls)| Write {
            user: User::Operator,
            role,
            period: Some(period),
            action: Action::Settle,
            maximum: None,
            calls,
        };
        calls.into_iter().map(settle).chain(payments).collect()
    }
}

/// What a backup saves of a group.
fn without_holds(table: &Table, group: u8) -> Table {
    let mut own = Table { holds: BTreeMap::new(), ..table.clone() };
    own.retain(|other| other == group);
    own
}

fn facts_of(site: &Site) -> Facts {
    let replicas = site.host.map.ids().filter_map(|shard| facts_of_replica(&site.host.hosts[0].store, shard));
    replicas.flat_map(|(_, facts)| facts).collect()
}

/// Each request with ids comes twice.
fn restore(site: &mut Site, file: &[u8]) -> Result<(), String> {
    let (mut reader, mut queue) = (Reader::new(file).map_err(text)?, IdQueue::new(site.routing_seed()));
    let namespace = |site: &Site, role| site.namespace(0, role).cloned().ok_or("a namespace is missing");
    let mut table = (Metering::Off, 0);
    loop {
        match reader.next_item().map_err(text)? {
            Item::Range(_) | Item::History(_) => {}
            Item::Block(block) => {
                table = (block.table.scope.metering, block.table.scope.period);
                let scope = site.scope(table.0, Some(table.1));
                let reply = site.ask(|encoder, out| {
                    let encoder = encoder.within(scope).ignoring_limits(true);
                    encoder.increment(out, REQUEST_ID, &block.keys, &block.counts, false, None);
                })?;
                if !matches!(&reply, Reply::Increment(reply) if reply.outcomes.is_empty()) {
                    return Err(format!("the restore of {table:?} gets {reply:?}"));
                }
            }
            Item::Ids(block) => {
                let ids = block.rows().flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id)));
                queue.push(&namespace(site, table.0)?, table.1, ids);
            }
            Item::KeylessIds(block) => {
                let Namespace { id, cleared, .. } = namespace(site, block.table.scope.metering)?;
                let ids = RestoreEventIds { table: (id, block.table.scope.period), cleared, ids: block.ids };
                (0..2).try_for_each(|_| site.call(RestoreKeylessIds(ids.clone())).map(drop))?;
            }
            Item::End(..) => return Ok(()),
        }
        while let Some(call) = queue.pop() {
            site.call(call.clone())?;
            queue.replied(call.clone(), site.call(call)?).map_err(text)?;
        }
    }
}

fn redeliver(site: &mut Site, write: &Write) -> Result<(), String> {
    let frame = write.frame(site.scope(write.role, write.period), None);
    let reply = site.ask(|_, out| out.extend(frame))?;
    let is_known = |code| matches!(code, ErrorCode::Duplicate | ErrorCode::RefusedBefore);
    match &reply {
        Reply::Increment(reply) if (0..reply.len()).all(|position| is_known(reply.outcome(position))) => Ok(()),
        _ => Err(format!("after a restore, {write:?} gets {reply:?}")),
    }
}
