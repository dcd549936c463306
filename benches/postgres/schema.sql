-- The load of `dkc-bench events --holds --linked` in PostgreSQL. A reserve and a settle are one transaction each.
--
--     psql -v customers=1000 -f schema.sql
--     PGOPTIONS='-c plan_cache_mode=force_generic_plan' pgbench -n -M prepared -c 100 -j 2 -T 8 -D customers=1000 -f call.sql
do $$ begin
    assert current_setting('fsync') = 'on' and current_setting('synchronous_commit') = 'on', 'commits are not durable';
end $$;

drop table if exists usage, holds, counted;
create table usage (
    key text collate "C" primary key,
    count bigint not null default 0,
    held bigint not null default 0,
    plan bigint,
    topup bigint not null default 0
) with (fillfactor = 50);
create table holds (id text collate "C" primary key, keys text[] not null, amount bigint not null, deadline timestamptz not null);
create table counted (id text collate "C" primary key);

insert into usage (key, plan)
select 'customer:' || customer || suffix, case when suffix = '' then 1::bigint << 50 end
from generate_series(1, :customers) customer, (
    select '' union all select '/team:' || n from generate_series(0, 3) n
    union all select '/user:' || n from generate_series(0, 15) n
    union all select '/model:' || n from generate_series(0, 1) n
) suffixes (suffix);
analyze usage;

create or replace function keys_of(customer bigint, n bigint) returns text[] language sql immutable as $$
    select array[
        'customer:' || customer, 'customer:' || customer || '/team:' || n % 4,
        'customer:' || customer || '/user:' || n % 16, 'customer:' || customer || '/model:' || n % 2
    ]
$$;

-- The customer's row is locked first, so calls cannot deadlock. Expired holds are left to a sweeper, which is not run.
create or replace function reserve(call text, names text[], wanted bigint) returns void language plpgsql as $$ begin
    perform from usage where key = names[1] for no key update;
    insert into holds select call, names, wanted, now() + interval '1 day'
    where not exists (select from counted where id = call) on conflict do nothing;
    if found then
        update usage set held = held + wanted where key = any (names);
        if exists (select from usage where key = any (names) and count + held > plan + topup) then
            raise 'the amount does not fit';
        end if;
    end if;
end $$;

create or replace function settle(call text, names text[], actual bigint) returns void language plpgsql as $$
declare
    released bigint;
begin
    perform from usage where key = names[1] for no key update;
    delete from holds where id = call returning amount into released;
    insert into counted values (call) on conflict do nothing;
    if found then
        update usage set count = count + actual, held = held - coalesce(released, 0) where key = any (names);
    end if;
end $$;
