<?php

// Predis from the folder that the argument names, which asks the nodes as Sentinels.

declare(strict_types=1);

require __DIR__ . '/harness.php';
require "$argv[1]/Autoloader.php";

Predis\Autoloader::register();

$connect = function (): Predis\Client {
    $sentinels = array_map(fn (int $port): string => "tcp://127.0.0.1:$port", sentinelPorts());
    $client = new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'mymaster']);
    $client->getConnection()->setUpdateSentinels(true);
    return $client;
};
// A client reads from a replica until its first write.
[$writer, $reader] = [$connect(), $connect()];

serve(
    write: fn (string $name): int => $writer->rpush('written', [$name]),
    count: fn (): int => $reader->llen('written'),
);
