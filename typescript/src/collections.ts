// Hashes, sets, sorted sets and lists, by Redis commands. An absent key is an empty one.
import type { Entry, Words } from "./api.js";
import { type Rule, boolean, each, fields, guard, isData, number, pairs, word } from "./arguments.js";
import { NotApplied } from "./errors.js";
import { type Data, compare, either, toBase64, toText } from "./read.js";

/** A command reads, or merges with concurrent ones, or needs consensus. */
export type Effect = "read" | "merge" | "change";

export type Word = Data | number;

/** Runs the commands on one key: at once, or within a transaction. */
export interface Commands {
  run(effect: Effect, name: string, words: Word[]): Promise<unknown>;
  /** All entries, page by page. A transaction reads them at once. */
  pages?(type: string): AsyncGenerator<Entry>;
}

export function wordsOf(name: string, key: Data, words: Word[]): Words {
  const json = (word: Word) =>
    typeof word === "number" ? String(word).replace("Infinity", "inf") : { base64: toBase64(word) };
  return [name, { base64: toBase64(key) }, ...words.map(json)];
}

export function bytesOf(answer: unknown): Uint8Array {
  return typeof answer === "string" ? either(answer) : either(null, (answer as { base64: string }).base64);
}

const scoreOf = (answer: unknown) => Number(String(answer).replace("inf", "Infinity"));
const raw = (bytes: Uint8Array) => bytes;

export type Pairs<V> = Record<string, V> | Iterable<readonly [Data, V]>;

/** Each pair is checked, because a list such as `["a", "1"]` would be taken apart into letters. */
export function listOf<V>(given: Pairs<V>, second: Rule): (readonly [Data, V])[] {
  const list = Symbol.iterator in given ? [...given] : Object.entries(given);
  for (const pair of list) {
    if (!Array.isArray(pair) || pair.length !== 2) throw new NotApplied("each item is a pair [key, value]");
    const wrong = word(pair[0]) ?? second(pair[1]);
    if (wrong) throw new NotApplied(`each part of a pair ${wrong}`);
  }
  return list;
}

/** It returns text. `binary()` gives one that returns bytes. */
abstract class Collection<T> {
  constructor(
    protected readonly commands: Commands,
    protected readonly decode = toText as (bytes: Uint8Array) => T,
  ) {}

  protected async count(effect: Effect, name: string, ...words: Word[]): Promise<number> {
    return scoreOf(await this.commands.run(effect, name, words));
  }

  protected async one(effect: Effect, name: string, ...words: Word[]): Promise<T | undefined> {
    const answer = await this.commands.run(effect, name, words);
    return answer === null ? undefined : this.decode(bytesOf(answer));
  }

  protected async several(name: string, ...words: Word[]): Promise<T[]> {
    return ((await this.commands.run("read", name, words)) as unknown[]).map((it) => this.decode(bytesOf(it)));
  }

  protected async pairs<V>(second: (answer: unknown) => V, answer: Promise<unknown>): Promise<[T, V][]> {
    const flat = ((await answer) as unknown[]).flat();
    return Array.from({ length: flat.length / 2 }, (_, at) => [
      this.decode(bytesOf(flat[2 * at])),
      second(flat[2 * at + 1]),
    ]);
  }

  protected async *each<E>(type: string, all: () => Promise<Iterable<E>>, pick: (name: T, value: T, it: Entry) => E) {
    if (!this.commands.pages) return yield* await all();
    for await (const it of this.commands.pages(type)) {
      yield pick(this.decode(either(it.name, it.name_base64)), this.decode(either(it.value, it.value_base64)), it);
    }
  }
}

/** Fields with values. Of concurrent values of one field, the newer is shown. */
export class Hash<T = string> extends Collection<T> {
  static {
    guard(this.prototype, {
      rejects: {
        len: {},
        set: { field: word, value: word },
        setMany: { fields: pairs },
        setIfAbsent: { field: word, value: word },
        incr: { field: word, "by?": number },
        remove: { field: word },
        get: { field: word },
        all: {},
      },
      throws: { binary: {}, scan: {} },
    });
  }

  binary(): Hash<Uint8Array> {
    return new Hash(this.commands, raw);
  }

  len(): Promise<number> {
    return this.count("read", "HLEN");
  }

  /** Returns whether the field is new. */
  async set(field: Data, value: Word): Promise<boolean> {
    return (await this.setMany([[field, value]])) > 0;
  }

  /** Sets all in one operation. Returns how many are new. */
  async setMany(fields: Pairs<Word>): Promise<number> {
    const words = listOf(fields, word).flat();
    return words.length && Number(await this.commands.run("merge", "HSET", words));
  }

  /** Returns whether it was set. Linearizable. */
  async setIfAbsent(field: Data, value: Word): Promise<boolean> {
    return (await this.count("change", "HSETNX", field, value)) > 0;
  }

  /** Adds to the number in a field, and returns the sum. */
  incr(field: Data, by = 1): Promise<number> {
    return this.count("merge", "HINCRBY", field, by);
  }

  /** Returns whether the field was there. */
  async remove(field: Data): Promise<boolean> {
    return (await this.count("merge", "HDEL", field)) > 0;
  }

  get(field: Data): Promise<T | undefined> {
    return this.one("read", "HGET", field);
  }

  async all(): Promise<Map<T, T>> {
    return new Map(await this.pairs((it) => this.decode(bytesOf(it)), this.commands.run("read", "HGETALL", [])));
  }

  /** The fields in their order. It is no snapshot: one that is there all along comes once. */
  scan(): AsyncGenerator<[T, T]> {
    return this.each<[T, T]>("hash", () => this.all(), (field, value) => [field, value]);
  }
}

/** Members. An add wins over a concurrent removal. */
export class MemberSet<T = string> extends Collection<T> {
  static {
    guard(this.prototype, {
      rejects: {
        len: {},
        add: { member: word, "...more": word },
        remove: { member: word },
        pop: {},
        contains: { member: word },
        members: {},
      },
      throws: { binary: {}, scan: {} },
    });
  }

  binary(): MemberSet<Uint8Array> {
    return new MemberSet(this.commands, raw);
  }

  len(): Promise<number> {
    return this.count("read", "SCARD");
  }

  /** Returns how many are new. */
  add(member: Data, ...more: Data[]): Promise<number> {
    return this.count("merge", "SADD", member, ...more);
  }

  /** Returns whether the member was there. */
  async remove(member: Data): Promise<boolean> {
    return (await this.count("merge", "SREM", member)) > 0;
  }

  /** Takes out any member. Linearizable. */
  pop(): Promise<T | undefined> {
    return this.one("change", "SPOP");
  }

  async contains(member: Data): Promise<boolean> {
    return (await this.count("read", "SISMEMBER", member)) > 0;
  }

  async members(): Promise<Set<T>> {
    return new Set(await this.several("SMEMBERS"));
  }

  /** The members in their order. It is no snapshot: one that is there all along comes once. */
  scan(): AsyncGenerator<T> {
    return this.each("set", () => this.members(), (member) => member);
  }
}

/** Members in the order of their scores, the lowest first. With `highest`, a method begins at the other end. */
export class SortedSet<T = string> extends Collection<T> {
  static {
    guard(this.prototype, {
      rejects: {
        len: {},
        add: { member: word, score: number },
        addMany: { scores: pairs },
        incr: { member: word, "by?": number },
        remove: { member: word },
        pop: { "options?": fields({ highest: boolean }) },
        score: { member: word },
        rank: { member: word, "options?": fields({ highest: boolean }) },
        range: { "first?": number, "last?": number },
        rangeByScore: { "low?": number, "high?": number, "options?": fields({ limit: number, highest: boolean }) },
      },
      throws: { binary: {}, scan: {} },
    });
  }

  binary(): SortedSet<Uint8Array> {
    return new SortedSet(this.commands, raw);
  }

  len(): Promise<number> {
    return this.count("read", "ZCARD");
  }

  /** Sets the score. Returns whether the member is new. */
  async add(member: Data, score: number): Promise<boolean> {
    return (await this.addMany([[member, score]])) > 0;
  }

  /** Sets all in one operation. Returns how many are new. */
  async addMany(scores: Pairs<number>): Promise<number> {
    const words = listOf(scores, number).flatMap(([member, score]) => [score, member]);
    return words.length && Number(await this.commands.run("merge", "ZADD", words));
  }

  /** Adds to a score, and returns the sum. */
  incr(member: Data, by = 1): Promise<number> {
    return this.count("merge", "ZINCRBY", by, member);
  }

  /** Returns whether the member was there. */
  async remove(member: Data): Promise<boolean> {
    return (await this.count("merge", "ZREM", member)) > 0;
  }

  /** Takes out the first member. Linearizable. */
  async pop({ highest = false } = {}): Promise<[T, number] | undefined> {
    return (await this.pairs(scoreOf, this.commands.run("change", highest ? "ZPOPMAX" : "ZPOPMIN", [])))[0];
  }

  async score(member: Data): Promise<number | undefined> {
    const score = await this.commands.run("read", "ZSCORE", [member]);
    return score === null ? undefined : scoreOf(score);
  }

  async rank(member: Data, { highest = false } = {}): Promise<number | undefined> {
    return ((await this.commands.run("read", highest ? "ZREVRANK" : "ZRANK", [member])) as number | null) ?? undefined;
  }

  /** The members of these ranks, both included. The last has the rank -1. */
  range(first = 0, last = -1): Promise<[T, number][]> {
    return this.pairs(scoreOf, this.commands.run("read", "ZRANGE", [first, last, "WITHSCORES"]));
  }

  /** The members with these scores, both included. */
  rangeByScore(low = -Infinity, high = Infinity, { limit = -1, highest = false } = {}): Promise<[T, number][]> {
    const words = [...(highest ? [high, low, "REV"] : [low, high]), "BYSCORE", "LIMIT", 0, limit, "WITHSCORES"];
    return this.pairs(scoreOf, this.commands.run("read", "ZRANGE", words));
  }

  /** The members by name. It is no snapshot: one that is there all along comes once. */
  scan(): AsyncGenerator<[T, number]> {
    const byName = async () => (await this.range()).sort(([one], [other]) => compare(one as Data, other as Data));
    return this.each<[T, number]>("zset", byName, (member, _, { score }) => [member, scoreOf(score)]);
  }
}

const ofPush: Rule = (it) => (isData(it) ? "is no value: push several as one array" : fields({ front: boolean })(it));

/** Values in an order. For a queue, use `push(job)` and `pop({ front: true })`. */
export class List<T = string> extends Collection<T> {
  static {
    guard(this.prototype, {
      rejects: {
        len: {},
        push: { values: (it) => (Array.isArray(it) ? each(word) : word)(it), "options?": ofPush },
        pop: { "options?": fields({ front: boolean }) },
        set: { index: number, value: word },
        trim: { first: number, last: number },
        range: { "first?": number, "last?": number },
      },
      throws: { binary: {}, scan: {} },
    });
  }

  binary(): List<Uint8Array> {
    return new List(this.commands, raw);
  }

  len(): Promise<number> {
    return this.count("read", "LLEN");
  }

  /** Adds values at the back, or the front, one after the other. Returns the new length. */
  async push(values: Data | Data[], options: { front?: boolean } = {}): Promise<number> {
    if (Array.isArray(values) && values.length === 0) return this.len();
    return Number(await this.commands.run("merge", options.front ? "LPUSH" : "RPUSH", [values].flat()));
  }

  /** Takes out the value at the back, or the front. Linearizable. */
  pop({ front = false } = {}): Promise<T | undefined> {
    return this.one("change", front ? "LPOP" : "RPOP");
  }

  /** Replaces the value at an index. Linearizable. */
  async set(index: number, value: Data): Promise<void> {
    await this.commands.run("change", "LSET", [index, value]);
  }

  /** Keeps only what `range` would return. */
  async trim(first: number, last: number): Promise<void> {
    await this.commands.run("merge", "LTRIM", [first, last]);
  }

  /** The values at these indexes, both included. The last has the index -1. */
  range(first = 0, last = -1): Promise<T[]> {
    return this.several("LRANGE", first, last);
  }

  /** The values, first to last. It is no snapshot: a change at the front meanwhile shifts the rest. */
  scan(): AsyncGenerator<T> {
    return this.each("list", () => this.range(), (_, value) => value);
  }
}
