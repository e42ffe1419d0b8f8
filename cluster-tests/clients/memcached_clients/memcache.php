<?php
// Ordinary work with php-memcache.

require __DIR__ . '/common.php';

// The extension abandons a server after an error, so requests that may fail get a connection of their own.
function connect($password) {
    global $port, $user;
    $cache = new Memcache();
    $cache->connect('127.0.0.1', $port, 10);
    $cache->setCompressThreshold(0);
    if ($user) {
        $cache->set('login', "$user $password");
    }
    return $cache;
}

ini_set('memcache.protocol', $protocol == 'text' ? 'ascii' : 'binary');
$cache = connect($password);
show('get', $cache->get('key'), $cache->set('key', 'hello'), $cache->get('key'));
if ($user) {
    show('login is not stored', $cache->get('login'));
    show('wrong password', @connect('wrong')->get('key'));
}
foreach ($values as $name => $value) {
    show("value $name", $cache->set($name, $value), $cache->get($name));
}
foreach ($times as $name => $time) {
    show("set time $name", $cache->set('time', 'x', 0, $time), $cache->get('time'));
}
foreach (['replace', 'append', 'prepend', 'add'] as $method) {
    show($method, @connect($password)->$method('key', $method), $cache->get('key'));
    show("$method absent", @connect($password)->$method('absent', 'x'), $cache->get('absent'));
}
show('delete', $cache->delete('absent'), @connect($password)->delete('absent'));
$cache->get('key', $flags, $token);
show('cas', $cache->cas('key', 'a', 0, 0, $token), @connect($password)->cas('key', 'b', 0, 0, $token));
show('counter', $cache->set('n', 9), $cache->increment('n', 5), $cache->decrement('n', 20), $cache->get('n'));
show('absent counter', @connect($password)->increment('absent'));
$keys = array_map(fn($number) => "key:$number", range(1, 200));
$items = array_combine($keys, $keys);
show('multi-get', $cache->set($items), $cache->get(['absent', ...$keys]) == $items);
if ($protocol == 'text') {
    $stats = $cache->getStats();
    show('stats', $stats['limit_maxbytes'], $stats['cas_hits'], $stats['cas_badval'], $stats['delete_hits']);
}
show('version', substr($cache->getVersion(), 0, 4));
show('flush', $cache->flush(), $cache->get('key'));
show('compressed', $cache->set('large', str_repeat('abc', 1000000), MEMCACHE_COMPRESSED), md5($cache->get('large')));
foreach ([1000000, 2000000] as $size) {
    show("size $size", @connect($password)->set('large', str_repeat('x', $size)), md5($cache->get('large')));
}
// The session handler has no login.
if (!$user) {
    use_sessions('memcache', "tcp://127.0.0.1:$port?timeout=60");
}
