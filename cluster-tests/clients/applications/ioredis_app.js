// Adds each number from standard input to two sets of different slots, in one transaction.
const { createInterface } = require('node:readline');
const Redis = require('ioredis');
const options = require('./ioredis_options');

async function main() {
  const redis = new Redis(options);
  redis.on('error', (error) => console.error(error.message));
  for await (const number of createInterface({ input: process.stdin })) {
    try {
      const replies = await redis.multi().sadd('a', number).sadd('b', number).exec();
      console.log(replies.find(([error]) => error)?.[0].message ?? 'ok');
    } catch (error) {
      console.log(error.message);
    }
  }
  redis.disconnect();
}

main();
