// A stand-in for the part of Jedis that docs/reference/go-and-java-shop.md uses: one connection, which speaks RESP2
// and never retries.
package redis.clients.jedis;

import java.io.BufferedReader;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.Socket;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import redis.clients.jedis.commands.ProtocolCommand;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisException;

public class Jedis implements AutoCloseable {
    private final JedisPool pool;
    private final Socket socket;
    private final BufferedReader input;
    private boolean isBroken;

    Jedis(JedisPool pool, URI uri, int timeoutMs) throws IOException {
        this.pool = pool;
        socket = new Socket(uri.getHost(), uri.getPort());
        socket.setSoTimeout(timeoutMs);
        input = new BufferedReader(new InputStreamReader(socket.getInputStream()));
    }

    public Object sendCommand(ProtocolCommand command, String... args) {
        return send(new String(command.getRaw()), args);
    }

    public String get(String key) {
        return send("GET", key) instanceof byte[] value ? new String(value) : null;
    }

    public long incr(String key) {
        return (Long) send("INCR", key);
    }

    public void watch(String... keys) {
        send("WATCH", keys);
    }

    public Transaction multi() {
        send("MULTI");
        return new Transaction(this);
    }

    /** Returns to the pool without its watch, unless the connection is broken. */
    @Override
    public void close() {
        if (isBroken) return;
        send("UNWATCH");
        pool.idle.push(this);
    }

    Object send(String command, String... args) {
        var request = new StringBuilder("*%d\r\n$%d\r\n%s\r\n".formatted(args.length + 1, command.length(), command));
        for (String arg : args) request.append("$%d\r\n%s\r\n".formatted(arg.length(), arg));
        try {
            socket.getOutputStream().write(request.toString().getBytes());
            return read();
        } catch (IOException error) {
            isBroken = true;
            throw new JedisConnectionException(error);
        }
    }

    private Object read() throws IOException {
        String line = input.readLine();
        if (line == null) throw new EOFException();
        String text = line.substring(1);
        return switch (line.charAt(0)) {
            case '-' -> throw new JedisException(text);
            case ':' -> Long.valueOf(text);
            case '$' -> text.equals("-1") ? null : input.readLine().getBytes();
            case '*' -> text.equals("-1") ? null : readList(Integer.parseInt(text));
            default -> text.getBytes();
        };
    }

    private List<Object> readList(int length) throws IOException {
        List<Object> items = new ArrayList<>();
        while (items.size() < length) items.add(read());
        return items;
    }
}
