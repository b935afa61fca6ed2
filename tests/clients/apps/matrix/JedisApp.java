import com.google.gson.Gson;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.Response;
import redis.clients.jedis.StreamEntryID;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.params.XReadParams;

/**
 * A stream or a Bloom filter on Jedis. Usage: JedisApp stream|bloom plain|cluster
 *
 * <p>In a unit, a thread on each node adds one element to the same key, and a reader on each node
 * must find all of them. matrix/running.py describes the environment and the journal.
 */
final class JedisApp {
  private static final int FILTER_BITS = 400_000;
  private static final int HASHES = 4;
  private static final Duration POLL = Duration.ofMillis(100);
  private static final Executor THREADS = Executors.newCachedThreadPool();
  private static final Gson JSON = new Gson();

  private record Element(int unit, int writer) {
    LongStream bits() {
      return new Random(((long) unit << 8) + writer).longs(HASHES, 0, FILTER_BITS);
    }

    String outcome(int reader) {
      return "from node " + writer + " on node " + reader;
    }

    void recordSeen(int reader) {
      journal("seen", Map.of("unit", unit, "outcome", outcome(reader)));
    }
  }

  private final List<UnifiedJedis> writers;
  private final List<UnifiedJedis> readers;
  private final List<Executor> readerThreads;
  private final boolean isStream;
  private final String key;

  private JedisApp(boolean isStream, boolean isCluster) {
    var urls = List.of(System.getenv("REDIS_URLS").split(" "));
    this.isStream = isStream;
    // The tag puts the key on the node that is killed.
    key = (isStream ? "{jobs}:events" : "{jobs}:filter") + (isCluster ? ":cluster" : "");
    // One thread uses each pool, so no broken connection stays idle until after the recovery.
    writers = urls.stream().map(url -> connect(url, isCluster)).toList();
    readers = urls.stream().map(url -> connect(url, isCluster)).toList();
    readerThreads =
        urls.stream().<Executor>map(url -> Executors.newSingleThreadExecutor()).toList();
  }

  public static void main(String[] arguments) {
    new JedisApp(arguments[0].equals("stream"), arguments[1].equals("cluster")).serve();
    System.exit(0);
  }

  private static UnifiedJedis connect(String url, boolean isCluster) {
    if (isCluster) {
      return new JedisCluster(Set.of(HostAndPort.from(URI.create(url).getAuthority())));
    }
    var jedis = new JedisPooled(URI.create(url), 30_000);
    return jedis;
  }

  private void serve() {
    for (int node = 0; isStream && node < readers.size(); node++) {
      int reader = node;
      readerThreads.get(reader).execute(() -> follow(reader));
    }
    journal("ready", Map.of());
    var input = new Scanner(System.in);
    while (input.hasNextInt()) {
      int unit = input.nextInt();
      try {
        journal("accepted", Map.of("unit", unit, "outcomes", submit(unit)));
      } catch (CompletionException error) {
        journal("failed", Map.of("unit", unit, "error", error.getCause().toString()));
      }
    }
  }

  /** Writes through all nodes at once, and returns the outcomes that must follow. */
  private List<String> submit(int unit) {
    var outcomes = new ArrayList<String>();
    var writes = new CompletableFuture<?>[writers.size()];
    for (int writer = 0; writer < writers.size(); writer++) {
      var element = new Element(unit, writer);
      Runnable write = isStream ? () -> append(element) : () -> addToFilter(element);
      writes[writer] = CompletableFuture.runAsync(write, THREADS);
      for (int reader = 0; reader < readers.size(); reader++) {
        outcomes.add(element.outcome(reader));
      }
    }
    CompletableFuture.allOf(writes).join();
    return outcomes;
  }

  private void append(Element element) {
    var fields = Map.of("element", JSON.toJson(element));
    writers.get(element.writer()).xadd(key, StreamEntryID.NEW_ENTRY, fields);
  }

  /** Reads the stream by id, so an entry that arrives with an earlier id is never seen. */
  private void follow(int reader) {
    var last = new StreamEntryID();
    var blocking = XReadParams.xReadParams().block(0);
    while (true) {
      try {
        var streams = readers.get(reader).xread(blocking, Map.of(key, last));
        for (var entry : streams.get(0).getValue()) {
          JSON.fromJson(entry.getFields().get("element"), Element.class).recordSeen(reader);
          last = entry.getID();
        }
      } catch (JedisException error) {
        System.err.println(error);
        LockSupport.parkNanos(POLL.toNanos());
      }
    }
  }

  private void addToFilter(Element element) {
    try (var pipeline = writers.get(element.writer()).pipelined()) {
      var replies = element.bits().mapToObj(bit -> pipeline.setbit(key, bit, true)).toList();
      pipeline.sync();
      // Throws if a reply is an error.
      replies.forEach(Response::get);
    }
    for (int node = 0; node < readers.size(); node++) {
      int reader = node;
      readerThreads.get(reader).execute(() -> awaitInFilter(element, reader));
    }
  }

  private void awaitInFilter(Element element, int reader) {
    while (true) {
      try {
        if (element.bits().allMatch(bit -> readers.get(reader).getbit(key, bit))) {
          element.recordSeen(reader);
          return;
        }
      } catch (JedisException error) {
        System.err.println(error);
      }
      LockSupport.parkNanos(POLL.toNanos());
    }
  }

  private static void journal(String event, Map<String, Object> fields) {
    var line = new HashMap<>(fields);
    line.putAll(Map.of("event", event, "by", System.getenv("PROGRAM")));
    try {
      var file = Path.of(System.getenv("JOURNAL"));
      Files.writeString(file, JSON.toJson(line) + "\n", StandardOpenOption.APPEND);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }
}
