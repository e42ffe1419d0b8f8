<?php
// Ordinary work with php-memcached.

require __DIR__ . '/common.php';

function connect($password) {
    global $port, $protocol, $user;
    $cache = new Memcached();
    $cache->setOption(Memcached::OPT_BINARY_PROTOCOL, $protocol == 'binary');
    $cache->setOption(Memcached::OPT_TCP_NODELAY, true);
    $cache->addServer('127.0.0.1', $port);
    if ($user && $protocol == 'binary') {
        $cache->setSaslAuthData($user, $password);
    } elseif ($user) {
        $cache->set('login', "$user $password");
    }
    return $cache;
}

// A method's result with its status, because `false` stands for every failure.
function call($method, ...$arguments) {
    global $cache;
    return [$cache->$method(...$arguments), $cache->getResultMessage()];
}

$cache = connect($password);
show('get', call('get', 'key'), call('set', 'key', 'hello'), call('get', 'key'));
if ($user) {
    show('login is not stored', call('get', 'login'));
    show('wrong password', connect('wrong')->get('key'));
}
foreach ($values as $name => $value) {
    show("value $name", call('set', $name, $value), call('get', $name));
}
foreach ($times as $name => $time) {
    show("set time $name", call('set', 'time', 'x', $time), call('get', 'time'));
    show("touch time $name", call('set', 'time', 'x'), call('touch', 'time', $time), call('get', 'time'));
}
show('compressed', call('set', 'large', str_repeat('abc', 1000000)), md5($cache->get('large')));
$cache->setOption(Memcached::OPT_COMPRESSION, false);
foreach ([1000000, 2000000] as $size) {
    show("size $size", call('set', 'large', str_repeat('x', $size)), md5($cache->get('large')));
}
// libmemcached may have reconnected after the error, which ends a text login.
$cache = connect($password);
$cache->setOption(Memcached::OPT_COMPRESSION, false);
foreach (['replace', 'append', 'prepend', 'add'] as $method) {
    show($method, call($method, 'key', $method), call($method, 'absent', 'x'), call('get', 'key'));
}
show('delete', call('delete', 'absent'), call('delete', 'absent'), call('touch', 'absent', 100));
$token = $cache->get('key', null, Memcached::GET_EXTENDED)['cas'];
show('cas', call('cas', $token, 'key', 'a'), call('cas', $token, 'key', 'b'), call('cas', $token, 'absent', 'c'));
show('counter', call('set', 'n', 9), call('increment', 'n', 2 ** 40), call('decrement', 'n', 2 ** 41), call('get', 'n'));
show('absent counter', call('increment', 'absent'));
if ($protocol == 'binary') {
    show('initial counter', call('increment', 'm', 1, 5, 100), call('increment', 'm', 1, 5, 100));
}
$keys = array_map(fn($number) => "key:$number", range(1, 200));
$items = array_combine($keys, $keys);
show('multi-get', call('setMulti', $items), $cache->getMulti(['absent', ...$keys]) == $items);
show('delayed get', call('getDelayed', ['key:1', 'absent', 'key:2']), array_column($cache->fetchAll(), 'value'));
show('multi-delete', call('deleteMulti', ['key:1', 'absent']));
$stats = current($cache->getStats());
show('stats', $stats['limit_maxbytes'], $stats['cas_hits'], $stats['cas_badval'], $stats['delete_hits']);
show('version', substr(current($cache->getVersion()), 0, 4));
show('flush', call('flush'), call('get', 'key'));
show('counter of text', call('set', 'key', 'x'), call('increment', 'key'));
// The session handler has no text login.
if (!$user || $protocol == 'binary') {
    ini_set('memcached.sess_binary_protocol', $protocol == 'binary');
    ini_set('memcached.sess_sasl_username', $user);
    ini_set('memcached.sess_sasl_password', $password);
    use_sessions('memcached', "127.0.0.1:$port");
}
if ($protocol == 'text') {
    show('delayed flush', connect($password)->flush(100));
}
