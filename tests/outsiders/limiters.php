<?php
// Runs unmodified rate limiters for PHP. Each function makes one attempt, with a limit of 3 in a window of some seconds.
declare(strict_types=1);

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

$node = ['host' => '127.0.0.1', 'port' => (int) $argv[1]];
$laravel = new RateLimiter(new Repository(new RedisStore(new RedisManager(null, 'phpredis', ['default' => $node]))));
$redis = new Redis();
$redis->connect($node['host'], $node['port']);

$limiters = [
    'Laravel' => fn (string $key, int $seconds): bool => $laravel->attempt($key, 3, fn (): bool => true, $seconds),
    'phpredis' => function (string $key, int $seconds) use ($redis): bool {
        $count = $redis->incr($key);
        if ($count === 1) {
            $redis->expire($key, $seconds);
        }
        return $count <= 3;
    },
];

foreach ($limiters as $name => $attempt) {
    $passed = count(array_filter(range(1, 10), fn (): bool => $attempt("long $name", 3600)));
    for ($wasRefused = false, $attempts = 0; $attempts < 100 && !$wasRefused; $attempts++) {
        $wasRefused = !$attempt("short $name", 1);
    }
    sleep(3);
    $result = $wasRefused && $attempt("short $name", 1) ? 'ended' : 'failed';
    echo "$name: passed $passed of 10, and a short limit has $result\n";
}
