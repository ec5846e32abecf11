<?php
// The tagged caches of Laravel and Symfony: flushing a tag removes its entries.
// Prints "done" only if every assertion passes.
declare(strict_types=1);

require '/usr/share/php/Illuminate/Cache/autoload.php';
require '/usr/share/php/Illuminate/Redis/autoload.php';
require '/usr/share/php/Symfony/Component/Cache/autoload.php';

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Contracts\Cache\ItemInterface;

[, $host, $port] = $argv;

function equal(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new Exception('found ' . var_export($found, true) . ', expected ' . var_export($expected, true));
    }
}

function laravel(string $host, int $port): void
{
    $servers = ['default' => ['host' => $host, 'port' => $port, 'database' => 0]];
    $cache = new Repository(new RedisStore(new RedisManager(null, 'phpredis', $servers), 'laravel'));
    foreach (range(1, 50) as $number) {
        $cache->tags(['people', $number % 2 ? 'odd' : 'even'])->put("person:$number", ['number' => $number], 60);
    }
    $cache->tags(['people', 'odd'])->forever('count', 25);
    equal($cache->tags(['people', 'odd'])->get('person:7'), ['number' => 7]);
    equal($cache->tags(['people', 'odd'])->increment('count', 2), 27);
    $cache->tags('odd')->flush();
    equal($cache->tags(['people', 'odd'])->get('person:7'), null);
    equal($cache->tags(['people', 'even'])->get('person:8'), ['number' => 8]);
    equal($cache->lock('report', 10)->get(fn () => 'made'), 'made');
    $cache->flush();
}

function symfony(string $host, int $port): void
{
    // An entry and its tags must not be evicted, so the adapter checks the eviction policy.
    $cache = new RedisTagAwareAdapter(RedisAdapter::createConnection("redis://$host:$port"), 'symfony');
    foreach (range(1, 50) as $number) {
        $made = $cache->get("page.$number", function (ItemInterface $item) use ($number) {
            $item->expiresAfter(60);
            $item->tag(['pages', $number % 2 ? 'odd' : 'even']);
            return $number;
        });
        equal($made, $number);
    }
    equal($cache->getItem('page.7')->isHit(), true);
    equal($cache->invalidateTags(['odd']), true);
    equal($cache->getItem('page.7')->isHit(), false);
    equal($cache->getItem('page.8')->get(), 8);
    equal($cache->deleteItem('page.8'), true);
    equal($cache->clear(), true);
    equal($cache->getItem('page.10')->isHit(), false);
}

laravel($host, (int) $port);
symfony($host, (int) $port);
echo "done\n";
