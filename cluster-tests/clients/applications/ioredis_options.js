// Where the JavaScript applications connect.
const { SENTINEL_PORTS, PROXY_PORT } = process.env;
const address = (port) => ({ host: '127.0.0.1', port: Number(port) });
const route = SENTINEL_PORTS
  ? { name: 'mymaster', sentinels: SENTINEL_PORTS.split(' ').map(address) }
  : address(PROXY_PORT);

module.exports = { ...route, db: 1 };
