<?php

// What connects a program with the test that has started it, as harness.py does.

declare(strict_types=1);

/** @return list<int> */
function sentinelPorts(): array
{
    return array_map('intval', explode(',', getenv('SENTINELS')));
}

function serve(callable ...$functions): void
{
    while (($line = fgets(STDIN)) !== false) {
        $request = json_decode($line);
        try {
            $reply = ['value' => $functions[$request[0]](...array_slice($request, 1))];
        } catch (Exception $error) {
            fwrite(STDERR, $error->getMessage() . "\n");
            $reply = ['error' => $error->getMessage()];
        }
        echo json_encode($reply), "\n";
    }
}
