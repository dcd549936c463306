-- Holds ARGV[2] for ARGV[1] seconds on four keys, or on none. KEYS has an id before each four. Each key is a hash with
-- `count`, `held`, `limit` and `topup`. ID:hold has the amount and the keys, and the first key's `:due` the deadlines.
local now, amount = tonumber(redis.call('TIME')[1]), tonumber(ARGV[2])
for i = 1, #KEYS, 5 do
    local id, due = KEYS[i], KEYS[i + 1] .. ':due'
    for _, expired in ipairs(redis.call('ZRANGEBYSCORE', due, 0, now)) do
        local hold = { cmsgpack.unpack(redis.call('GETDEL', expired .. ':hold')) }
        for k = 2, #hold do
            redis.call('HINCRBY', hold[k], 'held', -hold[1])
        end
        redis.call('ZREM', due, expired)
    end
    local is_counted, is_held = unpack(redis.call('MGET', id, id .. ':hold'))
    if not is_counted then
        if not is_held then
            for k = i + 1, i + 4 do
                local count, held, limit, topup = unpack(redis.call('HMGET', KEYS[k], 'count', 'held', 'limit', 'topup'))
                if limit and (count or 0) + (held or 0) + amount > limit + (topup or 0) then
                    return redis.error_reply('the amount does not fit')
                end
            end
            for k = i + 1, i + 4 do
                redis.call('HINCRBY', KEYS[k], 'held', ARGV[2])
            end
            redis.call('SET', id .. ':hold', cmsgpack.pack(amount, unpack(KEYS, i + 1, i + 4)))
        end
        redis.call('ZADD', due, 'GT', now + ARGV[1], id)
    end
end
return 1
