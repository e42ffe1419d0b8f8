<?php
// What the programs for the two PHP extensions share.

[, $port, $protocol, $user, $password] = array_pad($argv, 5, null);
ini_set('display_errors', 'stderr');
ini_set('log_errors', false);

$values = ['empty' => '', 'lines' => "a\r\nEND\r\n\0", 'integer' => -7, 'float' => 1.5, 'array' => ['a' => [1, null]]];
$times = [
    'none' => 0, 'negative' => -1, 'minus an hour' => -3600, '30 days' => 2592000, '31 days' => 2678400,
    'past' => time() - 100, 'future' => time() + 1000,
];

// Avoids `echo`, after which no session can start.
function show($case, ...$results) {
    fwrite(STDOUT, "$case: " . json_encode($results, JSON_THROW_ON_ERROR) . "\n");
}

function use_sessions($handler, $path) {
    ini_set('session.save_handler', $handler);
    ini_set('session.save_path', $path);
    session_id('visitor');
    foreach (['new', 'resumed'] as $state) {
        show("session $state", session_start(), $_SESSION);
        $_SESSION['cart'][] = $state;
        session_write_close();
    }
    show('session unchanged', session_start(), $_SESSION, session_write_close());
    show('session renamed', session_start(), session_regenerate_id(true), session_write_close());
    $id = session_id();
    show('session destroyed', session_start(), $cart = $_SESSION['cart'], session_destroy());
    session_id($id);
    show('session gone', session_start(), $_SESSION, session_write_close());
    if ($cart !== ['new', 'resumed']) {
        throw new Exception('the session was not stored');
    }
}
