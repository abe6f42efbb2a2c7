<?php

// phpredis, which leaves the failover to the application. Like a web request, each call asks a Sentinel anew.

declare(strict_types=1);

require __DIR__ . '/harness.php';

$connect = function (string $role): Redis {
    foreach (sentinelPorts() as $port) {
        try {
            $sentinel = version_compare(phpversion('redis'), '6', '<')
                ? new RedisSentinel('127.0.0.1', $port)
                : new RedisSentinel(['host' => '127.0.0.1', 'port' => $port]);
            $nodes = [$sentinel->master('mymaster'), ...$sentinel->slaves('mymaster')];
        } catch (RedisException) {
            continue;
        }
        foreach ($nodes as $node) {
            $redis = new Redis();
            if ($node['flags'] === $role && $redis->connect($node['ip'], (int) $node['port'])) {
                return $redis->role()[0] === $role ? $redis : throw new RedisException("this node is no $role");
            }
        }
    }
    throw new RedisException("no Sentinel names a $role");
};

serve(
    write: fn (string $name): int => $connect('master')->rPush('written', $name) ?: throw new RedisException('refused'),
    count: fn (): int => $connect('slave')->lLen('written'),
);
