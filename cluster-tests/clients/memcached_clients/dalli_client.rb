# Ordinary work with Dalli, in the binary protocol.

require 'dalli'
require 'digest'
require 'logger'

PORT, _, USER, PASSWORD = ARGV
Dalli.logger = Logger.new(nil)

def connect(password)
  # With this limit, the server is the one that refuses a large value.
  Dalli::Client.new("127.0.0.1:#{PORT}", username: USER, password: password, socket_timeout: 60, value_max_bytes: 4 << 20)
end

def show(name)
  puts "#{name}: #{yield.inspect}"
rescue Dalli::DalliError => e
  puts "#{name}: #{e.inspect}"
end

# Writes return their token, which `!!` hides.
cache = connect(PASSWORD)
show('get') { [cache.get('key'), !!cache.set('key', 'hello', 0, raw: true), cache.get('key')] }
show('wrong password') { connect('wrong').get('key') } if USER
{ empty: '', lines: "a\r\nEND\r\n\0", integer: -7, hash: { a: [1, nil] } }.each do |name, value|
  show("value #{name}") { [!!cache.set(name, value), cache.get(name)] }
end
{ spaces: 'two words', unicode: 'schlüssel', long: 'k' * 300 }.each do |name, key|
  show("key #{name}") { [!!cache.set(key, 1), cache.get(key)] }
end
times = { none: 0, negative: -1, 'minus an hour': -3600, '30 days': 2_592_000, '31 days': 2_678_400 }
times.merge(future: Time.now.to_i + 1000).each do |name, time|
  show("set time #{name}") { [!!cache.set('time', 'x', time), cache.get('time')] }
  show("touch time #{name}") { [!!cache.set('time', 'x'), cache.touch('time', time), cache.get('time')] }
  show("gat time #{name}") { [!!cache.set('time', 'x'), cache.gat('time', time), cache.get('time')] }
end
[1_000_000, 2_000_000].each do |size|
  show("set size #{size}") { !!cache.set('large', 'x' * size, 0, compress: false) }
  show("get size #{size}") { Digest::MD5.hexdigest(cache.get('large').to_s) }
end
%w[append prepend replace add].each do |method|
  show(method) { [!!cache.send(method, 'key', method), !!cache.send(method, 'absent', 'x'), cache.get('key')] }
end
show('delete') { [cache.delete('absent'), cache.delete('absent'), cache.touch('absent', 100)] }
_, token = cache.get_cas('key')
show('cas') { [!!cache.set_cas('key', 'a', token), !!cache.set_cas('key', 'b', token), cache.delete_cas('key', token)] }
show('cas with a block') { [!!cache.cas('key') { |value| value * 2 }, cache.get('key')] }
show('counter') { [cache.incr('n'), cache.incr('n', 1, 100, 9), cache.incr('n', 2**40), cache.decr('n', 2**41)] }
show('counter of text') { cache.incr('key') }
items = (1..200).to_h { |number| ["key:#{number}", number] }
cache.multi { items.each { |key, value| cache.set(key, value) } }
show('multi-get') { cache.get_multi('absent', *items.keys) == items }
cache.multi { %w[key:1 absent].each { |key| cache.delete(key) } }
show('multi-delete') { cache.get_multi('key:1', 'key:2') }
show('stats') { cache.stats.values.first.slice('limit_maxbytes', 'cas_hits', 'cas_badval', 'delete_hits') }
show('settings') { cache.stats(:settings).values.first.slice('item_size_max', 'evictions') }
show('version') { cache.version.values.first[0, 4] }
show('flush') { [cache.flush, cache.get('key')] }
