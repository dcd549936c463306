-- Ends the hold of each id, and counts its event once on its four keys.
for i = 1, #KEYS, 5 do
    local id = KEYS[i]
    local hold = redis.call('GETDEL', id .. ':hold')
    if hold then
        local amount = cmsgpack.unpack(hold)
        for k = i + 1, i + 4 do
            redis.call('HINCRBY', KEYS[k], 'held', -amount)
        end
        redis.call('ZREM', KEYS[i + 1] .. ':due', id)
    end
    if redis.call('SET', id, 1, 'NX', 'EX', ARGV[1]) then
        for k = i + 1, i + 4 do
            redis.call('HINCRBY', KEYS[k], 'count', 1)
        end
    end
end
return 1
