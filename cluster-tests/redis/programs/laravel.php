<?php
// Laravel's RedisBroadcaster with its default client: one script publishes an event on all its channels.
// Invariant: each channel has the event once, with the payload that Laravel Echo's server reads.
require 'Illuminate/Broadcasting/autoload.php';
require 'Illuminate/Redis/autoload.php';
require 'Illuminate/Container/autoload.php';

use Illuminate\Broadcasting\Broadcasters\RedisBroadcaster;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;

$nodes = array_map(fn ($address) => explode(':', $address), explode(',', getenv('QUORATE_TEST_RESP')));
[$host, $port] = $nodes[0];

function same($actual, $expected)
{
    if ($actual !== $expected) {
        fwrite(STDERR, 'got '.json_encode($actual).', expected '.json_encode($expected)."\n");
        exit(1);
    }
}

// The listener is a process of its own, as Echo's server is: it tells each message on a line, until the last event.
$pipes = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, STREAM_IPPROTO_IP);
$listener = pcntl_fork();
if ($listener === 0) {
    [$other, $otherPort] = end($nodes);
    $redis = new Redis();
    $redis->connect($other, (int) $otherPort);
    $redis->setOption(Redis::OPT_READ_TIMEOUT, 50);
    $redis->psubscribe(['app_*'], function ($redis, $pattern, $channel, $message) use ($pipes) {
        fwrite($pipes[1], json_encode([$channel, json_decode($message, true)])."\n");
    });
    exit(0);
}

$redis = new RedisManager(new Container(), 'phpredis', [
    'options' => ['prefix' => 'app_'],
    'default' => ['host' => $host, 'port' => (int) $port, 'database' => 0],
]);
$broadcaster = new RedisBroadcaster($redis, null, 'app_');
stream_set_timeout($pipes[0], 20);
$heard = fn () => json_decode(fgets($pipes[0]) ?: 'null', true);

$deadline = microtime(true) + 20;
while ($redis->connection()->client()->rawCommand('PUBSUB', 'NUMPAT') < 1) {
    same(microtime(true) < $deadline, true);
    usleep(10_000);
}

function event($name, $data)
{
    return ['event' => $name, 'data' => $data, 'socket' => null];
}

$broadcaster->broadcast(['orders', 'private-player.1'], 'OrderShipped', ['order' => 7, 'names' => ['ä', "a\0b"]]);
same($heard(), ['app_orders', event('OrderShipped', ['order' => 7, 'names' => ['ä', "a\0b"]])]);
same($heard(), ['app_private-player.1', event('OrderShipped', ['order' => 7, 'names' => ['ä', "a\0b"]])]);

echo "kill the leader\n";
fgets(STDIN);
for ($n = 0; $n < 100; $n++) {
    $broadcaster->broadcast(['a', 'b', 'c'], 'Tick', ['n' => $n]);
}
for ($n = 0; $n < 100; $n++) {
    foreach (['a', 'b', 'c'] as $channel) {
        same($heard(), ["app_$channel", event('Tick', ['n' => $n])]);
    }
}
posix_kill($listener, SIGKILL);
