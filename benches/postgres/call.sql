\set customer random(1, :customers)
\set n random(0, 1000000000000000000)
select reserve(:n::bigint::text, keys_of(:customer, :n), 2);
select settle(:n::bigint::text, keys_of(:customer, :n), 1);
