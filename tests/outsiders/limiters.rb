# Runs unmodified rate limiters for Ruby. Each lambda makes one with a limit of 3 in a window of some seconds.
require "logger"
require "active_support"
require "active_support/cache/redis_cache_store"
require "rack/attack"
require "redis"

URL = "redis://127.0.0.1:#{ARGV[0]}"
CACHE = ActiveSupport::Cache::RedisCacheStore.new(url: URL)
# rack-attack aligns windows to multiples of their length. A window of this length does not end during the test.
LONG_SECONDS = 1_500_000_000

def with_rack_attack(store)
  lambda do |key, seconds|
    Rack::Attack.throttle(key, limit: 3, period: seconds) { |request| key if request.params["user"] == key }
    site = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
    lambda do
      Rack::Attack.cache.store = store
      site.get("/", params: { user: key }).ok?
    end
  end
end

LIMITERS = {
  # As `rate_limit` of Rails does it, which lets a request pass if the cache fails.
  "Rails cache" => ->(key, seconds) { -> { (CACHE.increment(key, 1, expires_in: seconds) || 0) <= 3 } },
  "rack-attack on the Rails cache" => with_rack_attack(CACHE),
  "rack-attack on redis-rb" => with_rack_attack(Redis.new(url: URL))
}.freeze

Redis.silence_deprecations = true
long = LIMITERS.map { |name, make| make.call("long #{name}", LONG_SECONDS) }
passed = long.map { |attempt| 10.times.count { attempt.call } }
short = LIMITERS.map { |name, make| make.call("short #{name}", 1) }
were_refused = short.map { |attempt| !100.times.all? { attempt.call } }
sleep 3
LIMITERS.keys.zip(passed, were_refused, short) do |name, count, was_refused, attempt|
  puts "#{name}: passed #{count} of 10, and a short limit has #{was_refused && attempt.call ? 'ended' : 'failed'}"
end
