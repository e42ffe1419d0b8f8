// What applications do with Redis OM and LangChain for Node.js, unchanged. The suite of `node`.
const assert = require('node:assert/strict');
const { test } = require('node:test');
const { FluentRedisVectorStore, Geo, Num, RedisVectorStore, Tag, Text } = require('@langchain/redis');
const { createClient } = require('redis');
const { Repository, Schema } = require('redis-om');

assert.ok(process.env.REDIS_URL, 'REDIS_URL must name the server under test, which is flushed');

async function connect(context) {
  const client = await createClient({ url: process.env.REDIS_URL, socket: { reconnectStrategy: false } }).connect();
  context.after(() => client.disconnect());
  await client.flushAll();
  return client;
}

const BERLIN = { longitude: 13.4, latitude: 52.5 };
const FIELDS = {
  number: { type: 'number', sortable: true },
  title: { type: 'text' },
  summary: { type: 'text' },
  author: { type: 'string' },
  genres: { type: 'string[]' },
  lent: { type: 'boolean' },
  added: { type: 'date', sortable: true },
  place: { type: 'point' },
};
const BOOKS = [
  { number: 1, title: 'Green gardens of the north', summary: 'roses', author: "Pat O'Brien", lent: true, place: BERLIN },
  { number: 2, title: 'A garden in green', author: 'a@example.com', genres: ['sci-fi', 'short story'], lent: false },
  { number: 3, title: 'Vitamin W', genres: ['sci-fi'], added: new Date('2020-01-02') },
];
// Each search, and the numbers of the books that it finds.
const SEARCHES = [
  [(s) => s.where('title').match('garden'), [1, 2]],
  [(s) => s.where('title').match('north green'), [1]],
  [(s) => s.where('title').match('gardening in the north'), [1]],
  [(s) => s.where('title').match('green roses'), []],
  [(s) => s.where('title').match('gar*'), [1, 2]],
  [(s) => s.where('title').match('*tami*'), [3]],
  [(s) => s.where('title').match('vitamin w').or('summary').match('rose'), [1, 3]],
  [(s) => s.where('title').does.not.match('north green'), [2, 3]],
  [(s) => s.where('title').match('nrth', { fuzzyMatching: true }), [1]],
  [(s) => s.where('title').matchExact('green gardens'), [1]],
  [(s) => s.where('title').matchExact('gardens green'), []],
  [(s) => s.where('author').eq("Pat O'Brien").or('author').eq('a@example.com'), [1, 2]],
  [(s) => s.where('genres').containOneOf('short story', 'poem'), [2]],
  [(s) => s.where('genres').contain('sci-fi').and('number').gt(2), [3]],
  [(s) => s.where('lent').true(), [1]],
  [(s) => s.where('lent').false(), [2]],
  [(s) => s.where('added').after('2020-01-01'), [3]],
  [(s) => s.where('place').inRadius((circle) => circle.origin(13, 52).radius(100).km), [1]],
];

for (const dataStructure of ['HASH', 'JSON']) {
  test(`Redis OM finds entities in ${dataStructure}`, async (context) => {
    const client = await connect(context);
    const books = new Repository(new Schema('book', FIELDS, { dataStructure }), client);
    await books.createIndex();
    for (const book of BOOKS) await books.save(String(book.number), book);
    for (const [build, expected] of SEARCHES) {
      const search = build(books.search());
      const found = await search.sortBy('number').all({ pageSize: 1 });
      assert.deepEqual([search.query, found.map((book) => book.number)], [search.query, expected]);
    }
    assert.equal(await books.search().maxId('number'), '3');
    await books.remove('3');
    assert.equal(await books.search().count(), 2);
    await books.dropIndex();
    assert.deepEqual(await client.ft._list(), []);
  });
}

const VECTORS = { puppy: [1, 0.1], 'small dog': [1, 0], 'young cat': [1, 1], 'red car': [0, 1] };
const embeddings = {
  embedQuery: async (text) => VECTORS[text],
  embedDocuments: async (texts) => texts.map((text) => VECTORS[text]),
};
const DOCUMENTS = [
  { pageContent: 'red car', metadata: { kinds: ['used car'], age: 9, place: '13.4,52.5' } },
  { pageContent: 'young cat', metadata: { kinds: ['pet'], age: 1 } },
  { pageContent: 'small dog', metadata: { kinds: ['pet', 'watch-dog'], age: 4 } },
];

async function nearest(store, filter) {
  return (await store.similaritySearch('puppy', 5, filter)).map((document) => document.pageContent);
}

test('LangChain adds, finds and deletes documents', async (context) => {
  const redisClient = await connect(context);
  const store = new RedisVectorStore(embeddings, { redisClient, indexName: 'things' });
  // The store numbers its keys from the count in FT.INFO, so a wrong count would overwrite documents.
  await store.addDocuments(DOCUMENTS.slice(0, 2));
  await store.addDocuments(DOCUMENTS.slice(2));
  assert.deepEqual(await nearest(store), ['small dog', 'young cat', 'red car']);
  assert.deepEqual(await nearest(store, '*pet*'), ['small dog', 'young cat']);
  assert.deepEqual((await store.similaritySearch('puppy', 1))[0].metadata, DOCUMENTS[2].metadata);
  await store.delete({ ids: ['2'] });
  assert.deepEqual(await nearest(store), ['young cat', 'red car']);
  await store.delete({ deleteAll: true });
  assert.equal(await redisClient.dbSize(), 0);
});

test('LangChain filters by metadata', async (context) => {
  const redisClient = await connect(context);
  const customSchema = [{ name: 'kinds', type: 'tag' }, { name: 'age', type: 'numeric' }, { name: 'place', type: 'geo' }];
  const store = new FluentRedisVectorStore(embeddings, { redisClient, indexName: 'things', customSchema });
  await store.addDocuments(DOCUMENTS);
  assert.equal(await store.checkIndexState(), 'default');
  for (const [filter, expected] of [
    [Tag('kinds').eq(['used car', 'watch-dog']), ['small dog', 'red car']],
    [Tag('kinds').eq('pet').and(Num('age').lt(4)), ['young cat']],
    [Tag('kinds').ne('pet').or(Text('content').match('cats')), ['young cat', 'red car']],
    [Text('content').eq('small dog'), ['small dog']],
    [Geo('place').within(13, 52, 100, 'km'), ['red car']],
  ]) {
    assert.deepEqual([String(filter), await nearest(store, filter)], [String(filter), expected]);
  }
});
